"""A program written for release 0.13, with what that release added to the stored data.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. It holds results and an argument with unset fields and dtypes, a stream that has
saved a cursor, two functions with one key, a replaced job, a failed job that was cancelled, a callback for a result
that was not stored, and a queue that keeps its dead jobs forever. What waits or is kept, is so until December 2046.
"""

import json
import logging
import math
import os
import sys
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import numpy as np
from pydantic import BaseModel

from echomq import Discard, EchoMQ, Snooze, Success, Worker, chain, current_job, previous
from echomq.errors import ResultError, StateError

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=YEARS, queues=["kept"])
called_back = []


class Patch(BaseModel):
    name: str = ""
    email: str | None = None


@mq.job(name="patch")
def patch(name: str) -> Patch:
    return Patch(name=name)


@mq.job(name="apply")
def apply(patch: Patch) -> dict[str, str]:
    return patch.model_dump(exclude_unset=True)


@mq.job(name="same")
def same_array(pixels: np.ndarray) -> np.ndarray:
    return pixels


@mq.job(name="rows")
def rows() -> Iterator[int]:
    cursor = current_job().cursor("row", 0)
    for row in range(cursor.value, 4):
        if row == 2 and WHAT == "write":
            raise Snooze(YEARS)
        yield row
        cursor.save(row + 1)


@mq.job(name="upper")
def upper(word: str) -> str:
    if not word:
        raise Discard("no word")
    return word.upper()


@mq.job(name="lower")
def lower(word: str) -> str:
    return word.lower()


@mq.job(name="unstorable")
def unstorable():
    return object()


@mq.job(name="told")
def told(success: Success) -> None:
    called_back.append(raises(ResultError, lambda: success.result))


def raises(error, call) -> bool:
    try:
        call()
    except error:
        return True
    return False


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    pixels, kept = np.array([1, 2, 3], dtype=np.uint8), upper.options(queue="kept")
    mq.queue("kept").set(keep_dead_for=math.inf)
    jobs = {"model": patch.enqueue("Ada"), "array": same_array.enqueue(pixels), "stream": rows.enqueue()}
    jobs["parent"] = chain(patch.s("Bob"), apply.after(YEARS).s(previous())).enqueue().job
    jobs["failed"] = kept.enqueue("")
    unstorable.options(on_success=told.after(YEARS)).enqueue()
    work(lambda: jobs["parent"].state() == "scheduled")
    jobs["failed"].cancel("not needed")
    jobs["argument"] = same_array.enqueue(pixels)
    jobs["first key"] = upper.options(dedup="once").after(YEARS).enqueue("First")
    jobs["second key"] = lower.options(dedup="once").after(YEARS).enqueue("Second")
    jobs["replaced"] = kept.options(own_id="booked").after(YEARS).enqueue("old")
    jobs["replaced"].cancel()
    jobs["successor"] = kept.options(own_id="booked").after(YEARS).enqueue("new")
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    ids = json.loads((HOME / "ids.json").read_text())
    jobs = {name: mq.handle(job_id) for name, job_id in ids.items()}
    bad = []

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    same("the unset field", patch.handle(ids["model"]).get(0).model_fields_set, {"name"})
    same("the plain JSON", jobs["model"].get(0), {"name": "Ada", "email": None})
    keyed = [job.options(dedup="once").enqueue("again").id for job in (upper, lower)]
    same("the keys still hold", keyed, [ids["first key"], ids["second key"]])
    same("the own id", mq.find("booked").id, ids["successor"])
    same("the replaced job is refused", raises(StateError, jobs["replaced"].retry), True)
    same("the cancelled failure", jobs["failed"].info().error, "cancelled: not needed, after discarded: no word")
    same("forever", mq.queue("kept").info().keep_cancelled_for, None)
    mq.inspect.jobs(state="scheduled").promote()
    work(lambda: called_back and all(job.state() in ("completed", "dead") for job in jobs.values()))
    same("the dtypes", [same_array.handle(ids[name]).get(0).dtype for name in ("array", "argument")], [np.uint8] * 2)
    ends = {"parent": {"name": "Bob"}, "first key": "FIRST", "second key": "second", "successor": "NEW"}
    same("the results", {name: jobs[name].get(0) for name in ends}, ends)
    same("the stream lacks its first items", raises(ResultError, lambda: jobs["stream"].get(0)), True)
    same("the callback gets an error", called_back, [True])
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
