"""A program written for release 0.12, which stores nothing new. It left what a later release may refuse to send.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. It holds an array whose dtype is not named, a model with an excluded field, a cron
line with a day and a weekday, a cancelled job with an own id, a deduplication key, and a result. What waits or is kept,
is so until December 2046.
"""

import json
import logging
import os
import sys
import time
from datetime import timedelta
from pathlib import Path

import numpy as np
from pydantic import BaseModel, Field

from echomq import EchoMQ, Worker

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=YEARS)


class Order(BaseModel):
    number: int
    note: str | None = None
    token: str = Field("", exclude=True)


@mq.job(name="total")
def total(numbers: np.ndarray) -> int:
    return int(numbers.sum())


@mq.job(name="ship")
def ship(order: Order) -> Order:
    return order


@mq.job(name="upper", max_attempts=5)
def upper(word: str) -> str:
    return word.upper()


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    jobs = {"result": ship.enqueue(Order(number=1))}
    work(lambda: jobs["result"].state() == "completed")
    jobs["array"] = total.enqueue(np.array([1, 2, 3], dtype=np.uint8))
    jobs["model"] = ship.enqueue(Order(number=2, token="secret"))
    jobs["keyed"] = upper.options(dedup="once").after(YEARS).enqueue("keyed")
    jobs["owned"] = upper.options(own_id="kept").after(YEARS).enqueue("owned")
    jobs["cancelled"] = upper.options(own_id="withdrawn").after(YEARS).enqueue("never")
    jobs["cancelled"].cancel()
    upper.cron("0 9 1-7 * mon", name="either", tz="Asia/Tokyo").register("tick")
    mq.schedule("either").pause()
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    jobs = {name: mq.handle(job_id) for name, job_id in json.loads((HOME / "ids.json").read_text()).items()}
    bad = []

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    ended = {"result": "completed", "cancelled": "dead"}
    waiting = {"array": "pending", "model": "pending", "keyed": "scheduled", "owned": "scheduled"}
    same("states", {name: job.state() for name, job in jobs.items()}, ended | waiting)
    same("the key still holds", upper.options(dedup="once").enqueue("again").id, jobs["keyed"].id)
    same("the own id still holds", upper.options(own_id="kept").enqueue("again").id, jobs["owned"].id)
    schedule = mq.schedule("either")
    same("the pause", schedule.info().paused, True)
    schedule.resume()
    same("the schedule goes on", schedule.info().next_run is not None, True)
    schedule.pause()
    same("let go", [jobs["keyed"].promote(), jobs["owned"].promote()], [True, True])
    work(lambda: all(job.state() in ("completed", "dead") for job in jobs.values()))
    ends = {"result": 1, "array": 6, "model": 2, "keyed": "KEYED", "owned": "OWNED"}
    for name, result in ends.items():
        got = jobs[name].get(0) if jobs[name].state() == "completed" else jobs[name].state()
        same(name, got["number"] if isinstance(got, dict) else getattr(got, "number", got), result)
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
