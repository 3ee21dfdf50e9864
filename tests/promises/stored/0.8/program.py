"""A program written for release 0.8, which left what that release was the first to store.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2046. Hints with a TTL and heartbeats
expire within minutes, so they are not covered, but the rows that refer to them are.
"""

import json
import logging
import os
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from echomq import EchoMQ, Snooze, Worker, current_job

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
WRITING = WHAT == "write"
YEARS = timedelta(days=7300)
LINE = [(tenant, n) for tenant in ("large", "small") for n in range(4 if tenant == "large" else 2)]
RAN: list[str] = []

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, default_queue="books", queues=["held", "new"], result_ttl=YEARS)


@mq.job(name="number")
def number(value: int) -> int:
    RAN.append(f"number {value}")
    return value


@mq.job(name="in line", queue="held", lane_by="tenant")
def in_line(tenant: str, n: int) -> str:
    return f"{tenant} {n}"


def note(what: str) -> str:
    RAN.append(what)
    return what


@mq.job(name="polls")
def polls() -> str:
    first = current_job().step("first", note, "first step")
    if WRITING:
        raise Snooze(days=1)
    return first


def brand_new(value: int) -> int:
    return value


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    sys.tracebacklimit = 0  # so that stored errors hold no path
    mq.queue("held").pause()
    newer = EchoMQ(home=HOME, result_ttl=YEARS).job(name="brand new", queue="new")(brand_new)
    jobs = {
        "forgotten": number.options(own_id="order-1").enqueue(1),
        "kept": number.options(own_id="order-2").enqueue(2),
        "polls": polls.enqueue(),
        "declined": newer.enqueue(7),
        **{f"in line {tenant} {n}": in_line.enqueue(tenant, n) for tenant, n in LINE},
    }
    work(
        lambda: (
            {jobs[name].state() for name in ("polls", "declined")} == {"scheduled"}
            and jobs["kept"].state() == "completed"
        )
    )
    mq.queue("new").pause()
    assert jobs["forgotten"].forget()
    assert jobs["polls"].reschedule(datetime(2050, 1, 1, tzinfo=UTC))
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))
    print(len(jobs), "jobs named;", RAN)


def read() -> None:
    ids, bad = json.loads((HOME / "ids.json").read_text()), []
    mq.job(name="brand new", queue="new")(brand_new)

    def job(name: str):
        return mq.handle(ids[name])

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    # As it was left
    same("positions", [job(f"in line {tenant} {n}").position() for tenant, n in LINE], [n for _, n in LINE])
    same("a forgotten job", [job("forgotten").state(), job("forgotten").forget()], ["absent", False])
    same("an own id that is taken", number.options(own_id="order-2").enqueue(20).id, ids["kept"])
    ids["again"] = number.options(own_id="order-1").enqueue(10).id

    # Let everything go
    for queue in ("held", "new"):
        mq.queue(queue).resume()
    same("let go", job("polls").promote(), True)
    ends = {
        "again": 10,
        "kept": 2,
        "polls": "first step",
        "declined": 7,
        **{f"in line {tenant} {n}": f"{tenant} {n}" for tenant, n in LINE},
    }
    work(lambda: all(job(name).state() in ("completed", "dead") for name in ends))
    for name, result in ends.items():
        same(name, job(name).get(0) if job(name).state() == "completed" else job(name).state(), result)
    same("what ran", RAN, ["number 10"])
    same("dead", list(mq.inspect.jobs(state="dead")), [])
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
