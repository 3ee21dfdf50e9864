"""A second program for release 0.13. It left what that release accepted, and a later one may refuse or treat otherwise.

program.py write   made the data beside this file, once, with EchoMQ at the release's commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. It holds an argument that breaks its constraint, a parent that waits in `gather`,
a cancelled delayed job, a cron line with six fields, a backfill, a queue with a rate, and a result with unset fields.
What waits or is kept, is so until January 2047. `../0.13` has what that release added to the stored data.
"""

import json
import logging
import math
import os
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pydantic import BaseModel, PositiveInt

from echomq import EchoMQ, Worker, current_job

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=YEARS)


class Patch(BaseModel):
    name: str = ""
    email: str | None = None


@mq.job(name="patch")
def patch(name: str) -> Patch:
    return Patch(name=name)


@mq.job(name="refund", queue="rated")
def refund(cents: PositiveInt) -> int:
    return cents


@mq.job(name="upper")
def upper(word: str) -> str:
    return word.upper()


@mq.job(name="both")
def both(first: str, second: str) -> list[str]:
    return current_job().gather("words", [upper.s(first), upper.after(YEARS).s(second)])


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    mq.queue("default").set(keep_dead_for=math.inf)
    mq.queue("rated").set(rate="100/s")
    jobs = {"result": patch.enqueue("Ada"), "parent": both.enqueue("one", "two"), "rated": refund.enqueue(1)}
    work(lambda: jobs["rated"].state() == jobs["result"].state() == "completed")
    jobs["negative"] = refund.enqueue(-5)
    jobs["cancelled"] = upper.after(YEARS).enqueue("cancelled")
    jobs["cancelled"].cancel()
    upper.cron("0 9 * * * 0", name="six", tz="Asia/Tokyo").register("tick")
    mq.schedule("six").pause()
    sunday = datetime(2027, 1, 3, tzinfo=UTC)
    (jobs["backfilled"],) = mq.schedule("six").backfill(sunday, sunday + timedelta(hours=1))
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    ids = json.loads((HOME / "ids.json").read_text())
    queues = {"rated": "rated", "negative": "rated"}
    jobs = {name: mq.handle(job_id, queue=queues.get(name, "default")) for name, job_id in ids.items()}
    bad = []

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    same("the unset field", patch.handle(ids["result"]).get(0).model_fields_set, {"name"})
    same("the cancelled job", jobs["cancelled"].state(), "dead")
    schedule = mq.schedule("six")
    same("the pause", schedule.info().paused, True)
    schedule.resume()
    same("the schedule goes on", schedule.info().next_run is not None, True)
    schedule.pause()
    jobs["cancelled"].retry()
    mq.inspect.jobs(state="scheduled", name="upper").promote()
    work(lambda: all(job.state() in ("completed", "dead") for job in jobs.values()))
    ends = {"parent": ["ONE", "TWO"], "rated": 1, "negative": -5, "cancelled": "CANCELLED", "backfilled": "TICK"}
    for name, result in ends.items():
        same(name, jobs[name].get(0) if jobs[name].state() == "completed" else jobs[name].state(), result)
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
