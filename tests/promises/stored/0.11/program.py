"""A program written for release 0.11, which stores nothing new. It left work that was half done.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. It holds a retry, a delayed job, a callback that is owed, and an interval that
started "now". What waits or is kept, is so until December 2046.
"""

import json
import logging
import os
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from echomq import EchoMQ, Worker

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=YEARS)
ran: list[str] = []


@mq.job(name="mourn")
def mourn(*_: object) -> None:
    ran.append("mourn")


@mq.job(name="flaky", backoff=[YEARS.total_seconds()])
def flaky(word: str) -> str:
    if WHAT == "write":
        raise RuntimeError("not yet")
    return word


@mq.job(name="upper")
def upper(word: str) -> str:
    return word.upper()


@mq.job(name="doomed", on_dead=mourn)
def doomed() -> None:
    ran.append("doomed")


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    jobs = {"retry": flaky.enqueue("again"), "delayed": upper.after(YEARS).enqueue("later")}
    upper.every(YEARS, name="rare", start=datetime.now(UTC)).register("tick")
    work(lambda: jobs["retry"].state() == "scheduled")
    jobs["cancelled"] = doomed.after(YEARS).enqueue()
    jobs["cancelled"].cancel()
    jobs["ready"] = upper.enqueue("now")
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    jobs = {name: mq.handle(job_id) for name, job_id in json.loads((HOME / "ids.json").read_text()).items()}
    bad = []

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    states = {"retry": "scheduled", "delayed": "scheduled", "cancelled": "dead", "ready": "pending"}
    same("states", {name: job.state() for name, job in jobs.items()}, states)
    same("schedules", [schedule.name for schedule in mq.inspect.schedules()], ["rare"])
    same("let go", [jobs["retry"].promote(), jobs["delayed"].promote()], [True, True])
    work(lambda: ran and all(job.state() in ("completed", "dead") for job in jobs.values()))
    ends = {"retry": "again", "delayed": "LATER", "ready": "NOW"}
    for name, result in ends.items():
        same(name, jobs[name].get(0) if jobs[name].state() == "completed" else jobs[name].state(), result)
    same("the owed callback", ran, ["mourn"])
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
