"""A program written for release 0.7, which left what that release was the first to store.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2046. Hints with a TTL and heartbeats
expire within minutes, so they are not covered, but the rows that refer to them are.
"""

import json
import logging
import math
import os
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import UUID

from echomq import EchoMQ, Retry, Signal, Worker, current_job

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
WRITING = WHAT == "write"
YEARS = timedelta(days=7300)
OWN = UUID("0b6f1c1e-5a52-4d0c-9a57-3f1f6f0c7e21")
GO = Signal("go", int)
TENANTS = [(tenant, n) for tenant in ("large", "small") for n in range(6 if tenant == "large" else 2)]
RAN: list[str] = []

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, default_queue="books", queues=["held", "other", "new"], result_ttl=YEARS)


@mq.job(name="number")
def number(value: int) -> int:
    RAN.append(f"number {value}")
    return value


@mq.job(name="large", queue="held")
def large(text: str) -> int:
    return len(text)


def note(what: str) -> str:
    RAN.append(what)
    return what


@mq.job(name="import")
def imports() -> list[object]:
    job = current_job()
    first = job.step("first", note, "first step")
    done = job.cursor("rows", 0)
    for row in range(done.value + 1, 4):
        note(f"row {row}")
        done.save(row)
    return [first, done.value, job.receive(GO, timeout=math.inf), job.step("last", note, "last step")]


@mq.job(name="gathers")
def gathers() -> list[int]:
    return current_job().gather("parts", [number.s(10), number.options(queue="held").s(11)])


@mq.job(name="words", max_attempts=3)
def words() -> Iterator[str]:
    yield "first run" if WRITING else "second run"
    if WRITING:
        raise Retry("later", days=1)
    yield "end"


def brand_new(tenant: str, n: int) -> str:
    return f"{tenant} {n}"


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    sys.tracebacklimit = 0  # so that stored errors hold no path
    mq.queue("held").pause()
    newer = EchoMQ(home=HOME, result_ttl=YEARS).job(name="brand new", queue="new", lane_by="tenant")(brand_new)
    jobs = {
        "own": number.options(own_id=OWN).after(YEARS).enqueue(1),
        "elsewhere": number.options(queue="other").enqueue(2),
        "import": imports.enqueue(),
        "gathers": gathers.enqueue(),
        "words": words.enqueue(),
        **{f"large {n}": large.enqueue("x" * 900_000) for n in range(6)},  # more than one claim takes
        **{f"declined {tenant} {n}": newer.enqueue(tenant, n) for tenant, n in TENANTS},
    }
    work(
        lambda: (
            "number 10" in RAN
            and "row 3" in RAN
            and {jobs[name].state() for name in ("words", "declined small 1")} == {"scheduled"}
        )
    )
    mq.queue("new").pause()
    assert jobs["words"].reschedule(datetime(2050, 1, 1, tzinfo=UTC))
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))
    print(len(jobs), "jobs named;", RAN)


def read() -> None:
    ids, bad = json.loads((HOME / "ids.json").read_text()), []
    mq.job(name="brand new", queue="new", lane_by="tenant")(brand_new)

    def job(name: str):
        return mq.handle(ids[name])

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    # As it was left
    same("an own id", [mq.find(OWN).id, mq.find(str(OWN)).id], [ids["own"]] * 2)
    same("a result in another queue", number.handle(ids["elsewhere"]).get(0), 2)

    # Let everything go
    for queue in ("held", "new"):
        mq.queue(queue).resume()
    same("let go", [job("own").promote(), job("words").promote(), job("import").signal(GO, 5)], [True] * 3)
    ends = {
        "own": 1,
        "import": ["first step", 3, 5, "last step"],
        "gathers": [10, 11],
        "words": ["second run", "end"],
        **{f"large {n}": 900_000 for n in range(6)},
        **{f"declined {tenant} {n}": f"{tenant} {n}" for tenant, n in TENANTS},
    }
    work(lambda: all(job(name).state() in ("completed", "dead") for name in ends))
    for name, result in ends.items():
        same(
            name,
            job(name).get(0) if job(name).state() == "completed" else (job(name).state(), job(name).info().error),
            result,
        )
    same("what ran", sorted(RAN), ["last step", "number 1", "number 11"])
    same("dead", list(mq.inspect.jobs(state="dead")), [])
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
