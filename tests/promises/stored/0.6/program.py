"""A program written for release 0.6, which left what that release was the first to store, and an outbox.

program.py write   made the data and outbox.sql beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of them

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2046. Receipts, the lists of declined
jobs and heartbeats expire within minutes, so they are not covered, but the rows that refer to them are.
"""

import json
import logging
import math
import os
import sqlite3
import sys
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pydantic import BaseModel, Field, field_validator
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from echomq import Discard, EchoMQ, Retry, Signal, Worker, chain, current_job, flow, results
from echomq.outbox import Outbox

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
DATABASE, DUMP = HOME / "shop.sqlite3", HOME / "outbox.sql"
WRITING = WHAT == "write"
YEARS = timedelta(days=7300)
MOVED_TO = datetime(2050, 1, 1, 9, tzinfo=UTC)
RAN: list[str] = []

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, default_queue="books", queues=["held", "other", "new"], result_ttl=YEARS)
engine = create_engine(f"sqlite:///{DATABASE}", poolclass=NullPool)
outbox = Outbox(mq, engine)


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None

    @field_validator("name")
    @classmethod
    def not_null(cls, value: str | None) -> str:
        if value is None:
            raise ValueError("omit the name instead")
        return value


class Order(BaseModel):
    order_id: int = Field(validation_alias="id", serialization_alias="orderId")
    note: str = "none"


EDIT = Signal("edit", Patch)


def given(model: BaseModel) -> dict:
    return {name: getattr(model, name) for name in sorted(model.model_fields_set)}


def draft() -> Patch:
    RAN.append("a step")
    return Patch(email=None)


def lookup() -> Order:
    RAN.append("a step")
    return Order(id=7)


@mq.job(name="edits")
def edits() -> list[dict]:
    job = current_job()
    return [
        given(job.step("draft", draft)),
        given(job.step("order", lookup)),
        given(job.receive(EDIT, timeout=math.inf)),
    ]


@mq.job(name="ship", queue="held")
def ship(order: Order, patch: Patch) -> list[dict]:
    return [given(order), given(patch)]


@mq.job(name="order")
def order() -> Order:
    return Order(id=8, note="kept")


@mq.job(name="number")
def number(value: int) -> int:
    RAN.append(f"number {value}")
    return value


@mq.job(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@mq.job(name="flaky", max_attempts=3)
def flaky() -> str:
    if WRITING:
        raise Retry("later", days=1)
    return "recovered"


@mq.job(name="outage", queue="other", max_attempts=2, backoff=YEARS)
def outage(n: int) -> int:
    if WRITING:
        raise ConnectionError("the service is down")
    return n


@mq.job(name="dies", queue="other")
def dies() -> None:
    raise Discard("meant")


@mq.job(name="told", queue="other")
def told(*args: object, **kwargs: object) -> None:
    RAN.append("told")


def brand_new() -> str:
    return "known now"


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def rows_left() -> int:
    with engine.connect() as connection:
        return connection.scalar(text("SELECT count(*) FROM echomq_outbox"))


def write() -> None:
    sys.tracebacklimit = 0  # so that stored errors hold no path
    outbox.create_tables()
    mq.queue("held").pause()
    newer = EchoMQ(home=HOME, result_ttl=YEARS).job(name="brand new", queue="new")(brand_new)
    jobs = {
        "edits": edits.enqueue(),
        "signalled": edits.after(YEARS).enqueue(),
        "ship": ship.enqueue(Order(id=9), Patch(email="a@example.org")),
        "order": order.enqueue(),
        "moved": number.options(own_id="booking-17", expires=timedelta(days=2)).after(timedelta(days=1)).enqueue(1),
        "flaky": flaky.enqueue(),
        "with a callback": number.options(queue="held", on_success=told).enqueue(2),
        "flow": flow(total.options(queue="other").s(results()), [number.options(queue="held").s(n) for n in (3, 4)])
        .enqueue()
        .job,
        "dies": dies.enqueue(),
        "declined": newer.enqueue(),
        # Enough failures that the last errors are shortened, and that the list of retrying jobs is full.
        **{f"outage {n}": outage.enqueue(n) for n in range(210)},
    }
    work(lambda: jobs["flaky"].state() == "scheduled" and jobs["dies"].state() == "dead")
    mq.queue("new").pause()
    assert jobs["moved"].reschedule(MOVED_TO)
    assert jobs["flaky"].reschedule(MOVED_TO)
    assert jobs["signalled"].signal(EDIT, Patch(name="early"))
    with engine.begin() as connection, Session(connection) as session:  # a commit that the sender can't see
        rows = {"plain": number.s(5), "chain": chain(number.s(6), number.s(7))}
        jobs |= {f"row {name}": outbox.add(session, call) for name, call in rows.items()}
        session.flush()
    assert rows_left() == len(rows)
    with closing(sqlite3.connect(DATABASE)) as db:
        DUMP.write_text("\n".join(db.iterdump()) + "\n", encoding="utf-8")
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    with closing(sqlite3.connect(DATABASE)) as db:
        db.executescript(DUMP.read_text(encoding="utf-8"))
    ids, bad = json.loads((HOME / "ids.json").read_text()), []
    mq.job(name="brand new", queue="new")(brand_new)

    def job(name: str):
        return mq.handle(ids[name])

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    # As it was left
    same(
        "moved",
        [mq.find("booking-17").id, job("moved").info().due, job("flaky").info().due],
        [ids["moved"], MOVED_TO, MOVED_TO],
    )
    same("a stored result", given(order.handle(ids["order"]).get(0))["order_id"], 8)
    errors = [job(f"outage {n}").info().error for n in range(210)]
    same("errors, long and short", {each.splitlines()[0] for each in errors}, {"ConnectionError: the service is down"})
    same("retrying", len(list(mq.inspect.jobs(queue="other", state="retrying"))), 210)

    # Let everything go
    outbox.flush()
    same("rows left", rows_left(), 0)
    for queue in ("held", "new"):
        mq.queue(queue).resume()
    let_go = [
        job("edits").signal(EDIT, Patch(email=None)),
        job("moved").reschedule(timedelta(0)),
        *(job(name).promote() for name in ("signalled", "flaky", *(f"outage {n}" for n in range(210)))),
    ]
    same("let go", let_go, [True] * len(let_go))
    steps = [{"email": None}, {"order_id": 7}]
    ends = {
        "edits": [*steps, {"email": None}],
        "signalled": [*steps, {"name": "early"}],
        "moved": 1,
        "flaky": "recovered",
        "ship": [{"order_id": 9}, {"email": "a@example.org"}],
        "with a callback": 2,
        "flow": 7,
        "declined": "known now",
        "row plain": 5,
        "row chain": 7,
        **{f"outage {n}": n for n in range(210)},
    }
    work(lambda: "told" in RAN and all(job(name).state() in ("completed", "dead") for name in ends))
    for name, result in ends.items():
        same(
            name,
            job(name).get(0) if job(name).state() == "completed" else (job(name).state(), job(name).info().error),
            result,
        )
    # Only "signalled" runs its two steps now. Those of "edits" were recorded.
    same("what ran", sorted(RAN), ["a step"] * 2 + [f"number {n}" for n in range(1, 8)] + ["told"])
    same("dead", [each.name for each in mq.inspect.jobs(state="dead")], ["dies"])
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
