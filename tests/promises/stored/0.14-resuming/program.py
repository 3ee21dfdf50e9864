"""A program written for release 0.14, with what that release added to the rows of jobs.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. It holds a job that was cancelled during its delay, a step whose enum had no
usable annotation, a job that died because its gather got other values, and one whose gather still waits. What waits or
is kept, is so until January 2047.
"""

import json
import logging
import os
import sys
from datetime import timedelta
from enum import StrEnum
from pathlib import Path

from echomq import EchoMQ, Worker, current_job

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=YEARS)


class Outcome(StrEnum):
    DECLINED = "declined"


if WHAT == "read":
    Charged = Outcome


def charge() -> Charged:
    assert WHAT == "write", "the step has run again"
    return Outcome.DECLINED


@mq.job(name="pay")
def pay() -> bool:
    outcome = current_job().step("charge", charge)
    current_job().sleep("rest", YEARS)
    return outcome is Outcome.DECLINED


@mq.job(name="echo")
def echo(number: int) -> int:
    return number


@mq.job(name="differs")
def differs() -> list[int]:
    return current_job().gather("all", [echo.s(NUMBERS.pop(0))])


@mq.job(name="waits")
def waits() -> list[int]:
    return current_job().gather("all", [echo.after(YEARS).s(1 if WHAT == "write" else 2)])


NUMBERS = [1, 2] if WHAT == "write" else [3]


def write() -> None:
    jobs = {job.name: job.enqueue() for job in (pay, differs, waits)} | {"cancelled": echo.after(YEARS).enqueue(1)}
    jobs["cancelled"].cancel()
    Worker(mq, burst=True).run()
    assert jobs["differs"].state() == "dead"
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    jobs = {name: mq.handle(job_id) for name, job_id in json.loads((HOME / "ids.json").read_text()).items()}
    assert jobs["cancelled"].retry()
    assert jobs["cancelled"].info().due.year == 2047
    assert jobs["differs"].retry()
    mq.inspect.jobs(state="scheduled").promote()
    Worker(mq, burst=True).run()
    assert [jobs[name].get(0) for name in ("pay", "differs", "cancelled")] == [True, [1], 1]
    assert "got other values" in jobs["waits"].info().error


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
