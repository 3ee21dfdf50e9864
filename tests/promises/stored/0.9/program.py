"""A program written for release 0.9, which left what that release was the first to store.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2046.
"""

import asyncio
import json
import logging
import os
import sys
import time
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum
from pathlib import Path
from typing import Literal, TypedDict

from echomq import EchoMQ, Worker

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, default_queue="held", queues=["open"], result_ttl=YEARS)


class Color(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Created:
    kind: Literal["created"]
    name: str


@dataclass
class Deleted:
    kind: Literal["deleted"]
    name: str


@dataclass
class Cat:
    lives: int


@dataclass
class Dog:
    tricks: list[str]


class Point(TypedDict):
    x: int


class Label(TypedDict):
    text: str


@mq.job(name="typed")
def typed(
    event: Created | Deleted,
    pets: list[Cat | Dog],
    mark: Point | Label | None,
    color: Literal[Color.RED],
    tags: Iterable[str],
) -> str:
    return repr((event, pets, mark, color, list(tags)))


async def refuse() -> None:
    raise ConnectionError("refused")


@mq.job(name="in a group", queue="open", discard_on=ConnectionError)
async def in_a_group() -> str:
    if WHAT == "write":
        async with asyncio.TaskGroup() as group:
            group.create_task(refuse())
    return "second run"


SENT = {
    "created": (Created("created", "a"), [Cat(9), Dog(["sit"])], {"x": 1}, Color.RED, ["x", "y"]),
    "deleted": (Deleted("deleted", "b"), [Dog([]), Cat(1)], {"text": "t"}, Color.RED, []),
    "later": (Deleted("deleted", "c"), [], None, Color.RED, ["z"]),
}


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    sys.tracebacklimit = 0  # so that stored errors hold no path
    mq.queue("held").pause()
    jobs = {name: (typed.after(YEARS) if name == "later" else typed).enqueue(*args) for name, args in SENT.items()}
    jobs["group"] = in_a_group.enqueue()
    work(lambda: jobs["group"].state() == "dead")
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    jobs = {name: mq.handle(job_id) for name, job_id in json.loads((HOME / "ids.json").read_text()).items()}
    bad = []

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    same(
        "the group's cause",
        [job.error.splitlines()[0] for job in mq.inspect.jobs(state="dead")],
        ["ConnectionError: refused"],
    )
    mq.queue("held").resume()
    same("let go", [jobs["later"].promote(), jobs["group"].retry()], [True, True])
    work(lambda: all(job.state() in ("completed", "dead") for job in jobs.values()))
    ends = {name: repr(args) for name, args in SENT.items()} | {"group": "second run"}
    for name, result in ends.items():
        same(name, jobs[name].get(0) if jobs[name].state() == "completed" else jobs[name].state(), result)
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
