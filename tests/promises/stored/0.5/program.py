"""A program written for release 0.5, which left what that release was the first to store, and an outbox.

program.py write   made the data and outbox.sql beside this file, once, with EchoMQ at that commit and redis-py
program.py read    is run with each later version on a copy of them

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2046. That includes the list of recent
deaths, whose expiry `write` extends by hand. It also marks a copy as incomplete, with the call that `echomq copy` uses.
"""

import json
import logging
import math
import os
import sqlite3
import subprocess
import sys
import time
import zlib
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID, uuid4

import numpy as np
from numpy.typing import NDArray
from pydantic import BaseModel, Field, RootModel
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from echomq import Discard, EchoMQ, Hours, Retry, Signal, Worker, chain, current_job, flow, results
from echomq.outbox import Outbox
from echomq.prometheus import Collector

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
DATABASE, DUMP = HOME / "shop.sqlite3", HOME / "outbox.sql"
WRITING = WHAT == "write"
YEARS = timedelta(days=7300)
RAN: list[str] = []
INTERVALS: dict[str, list[float]] = {}
GO = Signal("go", str)


class Zip:
    name, encode, decode = "zip", staticmethod(zlib.compress), staticmethod(zlib.decompress)


HOME.mkdir(exist_ok=True)
mq = EchoMQ(
    home=HOME, default_queue="books", queues=["held", "other", "times", "stuck"] + ["half"] * WRITING, result_ttl=YEARS
)
zipped = EchoMQ(home=HOME, default_queue="zipped", codec=Zip(), result_ttl=YEARS)
engine = create_engine(f"sqlite:///{DATABASE}", poolclass=NullPool)
outbox = Outbox(mq, engine)


class Tag(BaseModel, frozen=True):
    word: str = "none"
    weight: int = 1


class Address(BaseModel):
    city: str = "nowhere"
    zip_code: str | None = Field(None, alias="zipCode")


class Patch(BaseModel):
    key: UUID = Field(default_factory=uuid4)
    name: str | None = None
    email: str | None = None
    address: Address | None = None
    earlier: list[Address] = []
    by_use: dict[str, Address] = {}
    wrapped: RootModel[list[Address]] | None = None


@dataclass
class Paid:
    amount: Decimal


@dataclass
class Refunded:
    amount: Decimal


SET = {
    "email": None,
    "address": {"zipCode": "10115"},
    "earlier": [{}, {"city": "nowhere"}],
    "by_use": {"bills": {"city": "Köln"}},
    "wrapped": [{"zipCode": None}],
}
TAGS = [{"weight": 1, "word": "b"}, {"weight": 7}, {"word": "a"}]
MEMBERS = [Paid(Decimal("1.10")), Refunded(Decimal("1.10")), [Refunded(Decimal(2))], Tag(word="a"), "plain", None]


def given(model: BaseModel) -> dict:
    return model.model_dump(mode="json", by_alias=True, exclude_unset=True)


def update(patch: Patch) -> list[object]:
    return [given(patch), str(patch.key)]


def member(number: int) -> Paid | Refunded | list[Refunded] | Tag | str | None:
    RAN.append("a step")
    return MEMBERS[number]


def unions() -> list[str]:
    values = [current_job().step(f"member {n}", member, n) for n in range(len(MEMBERS))]
    current_job().receive(GO, timeout=math.inf)
    return [repr(each) for each in values]


zipped_update, zipped_unions = zipped.job(name="update")(update), zipped.job(name="unions")(unions)
plain_update, plain_unions = mq.job(name="update", queue="held")(update), mq.job(name="unions")(unions)


@mq.job(name="tagged", queue="held")
def tagged(tags: frozenset[Tag]) -> list[dict]:
    return sorted(map(given, tags), key=lambda each: json.dumps(each, sort_keys=True))


@mq.job(name="move", queue="held")
def move(address: Address) -> dict:
    return given(address)


@mq.batch(name="move all", queue="items", size=4, wait=0.1)
def move_all(addresses: list[Address], fallback: Address) -> list[list[dict]]:
    return [[given(each), given(fallback)] for each in addresses]


@mq.job(name="gathers")
def gathers() -> list[dict]:
    calls = [move.s(Address()), move.s(Address(city="nowhere"))]  # the same JSON: only the unset fields tell them apart
    return current_job().gather("moves", calls if WRITING else calls[::-1])


@mq.job(name="book", lane_by="account", lane_ordered=True)
def book(account: str, number: int) -> int:
    if WRITING:
        raise Retry("the bank is closed", days=YEARS.days)
    RAN.append(f"{account} {number}")
    return number


@mq.job(name="total")
def total(numbers: list[int]) -> list[int]:
    return numbers


@mq.job(name="export", queue="times")
def export(name: str) -> None:
    INTERVALS[name] = [each.timestamp() for each in current_job().interval]


@mq.job(name="hangs", queue="stuck")
def hangs() -> None:
    if WRITING:
        raise Retry("no answer", days=YEARS.days)


@mq.job(name="dies", queue="other")
def dies() -> None:
    raise Discard("meant")


MATRIX = np.array([[0.1, 2], [-3, 1e-9]], np.float32)


def shown(array) -> list[object]:
    return [str(array.dtype), array.tolist()]


def flags() -> NDArray[np.uint8]:
    RAN.append("a step")
    return np.array([0, 255], np.uint8)


def vector() -> NDArray[np.float32] | Paid | Refunded:
    RAN.append("a step")
    return MATRIX[0]


@mq.job(name="double", queue="arrays")
def double(matrix: NDArray[np.float32]) -> NDArray[np.float32]:
    return matrix * 2


@mq.batch(name="embed", queue="vectors", size=2, wait=0.1)
def embed(rows: list[int]) -> NDArray[np.float32]:
    return MATRIX[rows]


@mq.job(name="arrays", queue="arrays")
def arrays(matrix: NDArray[np.float32], counts: np.ndarray, as_list: list[int]) -> list[object]:
    steps = [current_job().step("flags", flags), current_job().step("vector", vector)]
    current_job().receive(GO, timeout=math.inf)
    return [*map(shown, [matrix, counts, *steps]), as_list]


def work(done, app: EchoMQ = mq) -> None:
    for _ in range(20):
        Worker(app, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def rows_left() -> int:
    with engine.connect() as connection:
        return connection.scalar(text("SELECT count(*) FROM echomq_outbox"))


def write() -> None:
    import redis

    from echomq.protocol.verbs.copying import mark_incomplete

    sys.tracebacklimit = 0  # so that stored errors hold no path
    outbox.create_tables()
    mq.queue("held").pause()
    patch = Patch(**SET)
    jobs = {
        "by position": plain_update.enqueue(patch),
        "by name": plain_update.after(YEARS).enqueue(patch=patch),
        "in a chain": chain(move.s(Address()), plain_update.s(patch)).enqueue().job,
        "tags": tagged.enqueue(frozenset(Tag(**each) for each in TAGS)),
        "gathers": gathers.enqueue(),
        "unions": plain_unions.enqueue(),
        "zipped unions": zipped_unions.enqueue(),
        "double": double.enqueue(MATRIX),
        "embed": embed.enqueue(1),
        "arrays": arrays.enqueue(MATRIX, np.array([2**53 + 1]), np.arange(3)),
        "weekdays": move.options(during=Hours("00:00-24:00", days="Mo-Su", tz="UTC", exclude=date(2020, 1, 1))).enqueue(
            Address()
        ),
        **{f"behind {n}": book.enqueue("behind", n) for n in range(3)},
        "dies": dies.enqueue(),
    }
    dies.enqueue().cancel("unwanted")
    plain_update.cron("@daily", name="patches", paused=True).register(patch)
    hangs.every(1, name="blocked", overlap="skip").register()
    ways = {"plain": {}, "with options": {"overlap": "skip"}}  # the two registries
    for name, options in ways.items():
        export.every(hours=1, name=name, **options).register(name)
    work(lambda: len(INTERVALS) == 2 and mq.queue("stuck").info().blocked_schedules)
    work(lambda: True, zipped)
    for name, options in ways.items():  # due in a second, and that stays the latest missed time for twenty years
        export.every(YEARS, name=name, first_in=1, **options).register(name)
    intervals = {
        name: [INTERVALS[name][1], mq.schedule(name, queue="times").info().next_slot.timestamp()] for name in ways
    }
    jobs["zipped"] = zipped_update.enqueue(patch)
    jobs |= {
        f"item {n}": move_all.enqueue(Address(zipCode=str(n)), Address(**{"city": "nowhere"} if n % 2 else {}))
        for n in range(4)
    }
    dies.options(queue="half").enqueue()
    mq.run(mark_incomplete("half"))
    server = redis.Redis(unix_socket_path=str(next(HOME.glob("**/*.sock"))))
    assert server.expire("emq:{other}:metrics:died", YEARS)
    with engine.begin() as connection, Session(connection) as session:  # a commit that the sender can't see
        rows = {
            "first": book.s("row", 0),
            "flow": flow(total.s(results()), [book.s("row", 1), book.s("row", 2)]),
            "between": book.s("row", 3),
            "far flow": flow(total.options(queue="other").s(results()), [book.s("row", 4), book.s("row", 5)]),
            "last": book.s("row", 6),
            "patch": plain_update.s(patch),
        }
        jobs |= {f"row {name}": outbox.add(session, call) for name, call in rows.items()}
        session.flush()
    assert rows_left() == len(rows)
    with closing(sqlite3.connect(DATABASE)) as db:
        DUMP.write_text("\n".join(db.iterdump()) + "\n", encoding="utf-8")
    blocked = mq.schedule("blocked", queue="stuck").info()
    (HOME / "ids.json").write_text(
        json.dumps(
            {
                "jobs": {name: job.id for name, job in jobs.items()} | {"hangs": blocked.last_id},
                "key": str(patch.key),
                "intervals": intervals,
                "slot": mq.handle(blocked.last_id).info().slot.timestamp(),
            }
        )
    )


def read() -> None:
    with closing(sqlite3.connect(DATABASE)) as db:
        db.executescript(DUMP.read_text(encoding="utf-8"))
    kept, bad = json.loads((HOME / "ids.json").read_text()), []
    ids, patched = kept["jobs"], [SET, kept["key"]]

    def job(name: str):
        return (zipped if name.startswith("zipped") else mq).handle(ids[name])

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    # As it was left
    same("a blocked schedule", [ids["hangs"] in each for each in mq.queue("stuck").info().blocked_schedules], [True])
    same("a run's time", job("hangs").info().slot, datetime.fromtimestamp(kept["slot"], UTC))
    same("behind a retry", mq.queue("books").info().behind_retries, 2)
    samples = {
        each.name: each.value
        for metric in Collector(mq).collect()
        for each in metric.samples
        if each.labels.get("queue") == "other"
    }
    same(
        "deaths, and the cancelled among them",
        (mq.queue("other").info().failed, samples.get("echomq_cancelled_total")),
        (2, 1),
    )
    copy = subprocess.run(
        [sys.executable, "-m", "echomq", "copy", "half", "--from-home", HOME, "--to-home", HOME / "copy"],
        capture_output=True,
        text=True,
    )
    same(
        "an incomplete copy is not copied on",
        (copy.returncode != 0, "incomplete" in copy.stdout + copy.stderr),
        (True, True),
    )

    # Let everything go. The rows are sent before any job runs, so that only their stored ids keep the order.
    outbox.flush()
    same("rows left", rows_left(), 0)
    mq.queue("held").resume()
    ids["scheduled"] = mq.schedule("patches", queue="held").run_now().id
    let_go = [
        *(job(name).promote() for name in ("by name", "behind 0", "hangs")),
        *(job(name).signal(GO, "now") for name in ("unions", "zipped unions", "arrays")),
    ]
    same("let go", let_go, [True] * len(let_go))
    ends = {
        **dict.fromkeys(("by position", "by name", "in a chain", "scheduled", "row patch", "zipped"), patched),
        "tags": TAGS,
        **{key: [repr(each) for each in MEMBERS] for key in ("unions", "zipped unions")},
        "gathers": [{"city": "nowhere"}, {}],
        **{f"item {n}": [{"zipCode": str(n)}, {"city": "nowhere"} if n % 2 else {}] for n in range(4)},
        "row flow": [1, 2],
        "row far flow": [4, 5],
        "row last": 6,
        "behind 2": 2,
        "weekdays": {},
    }
    ends["arrays"] = [shown(MATRIX), ["int64", [2**53 + 1]], ["uint8", [0, 255]], shown(MATRIX[0]), [0, 1, 2]]
    same(
        "stored arrays",
        [shown(double.handle(ids["double"]).get(0)), shown(embed.handle(ids["embed"]).get(0))],
        [shown(MATRIX * 2), shown(MATRIX[1])],
    )
    work(lambda: True, zipped)
    work(lambda: len(INTERVALS) == 2 and all(job(name).state() in ("completed", "dead") for name in ends))
    for name, result in ends.items():
        same(
            name,
            job(name).get(0) if job(name).state() == "completed" else (job(name).state(), job(name).info().error),
            result,
        )
    same("steps that ran again", RAN.count("a step"), 0)
    for lane, count in (("row", 7), ("behind", 3)):
        same("order", [each for each in RAN if each.startswith(lane)], [f"{lane} {n}" for n in range(count)])
    same("the first intervals under new times", INTERVALS, kept["intervals"])
    same("still blocked", [each for each in mq.queue("stuck").info().blocked_schedules if ids["hangs"] in each], [])
    same("dead", [each.name for each in mq.inspect.jobs(state="dead")], ["dies"] * 2)
    sys.exit("\n".join(bad) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
