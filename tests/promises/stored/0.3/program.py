"""A program written for release 0.3, which left what that release was the first to store, and an outbox.

program.py write   made the data and outbox.sql beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of them

Both work in the folder $ECHOMQ_HOME. What sleeps, is paused or is kept, is so until 2066.
"""

import json
import logging
import math
import os
import sqlite3
import sys
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from echomq import Discard, EchoMQ, Signal, Success, Worker, chain, current_job, group, previous, results
from echomq.outbox import Outbox

STEP, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
DATABASE, DUMP, IDS = HOME / "shop.sqlite3", HOME / "outbox.sql", HOME / "ids.json"
YEARS = timedelta(days=14_600)
RAN: list[str] = []
BAD: list[str] = []
mq = EchoMQ(default_queue="books", queues=["held", "ordered"], result_ttl=YEARS)
engine = create_engine(f"sqlite:///{DATABASE}", poolclass=NullPool)
outbox = Outbox(mq, engine)


@dataclass
class Payment:
    cents: int


PAID, PACKED = Signal("paid", Payment), Signal("packed", str)


def effect(what: str) -> Payment:
    RAN.append(what)
    return Payment(len(what))


@mq.job(name="note")
def note(word: str) -> str:
    RAN.append(word)
    return word


@mq.job(name="kept", keep_info=True)
def kept(order_id: int) -> int:
    return order_id * 2


@mq.job(name="thank")
def thank(success: Success) -> None:
    RAN.append(f"thank {success.result}")


@mq.job(name="sync", queue="held", lane_by="shop", lane_limit=2, lane_rate="1000/s")
def sync(shop: str, page: int) -> None:
    RAN.append(f"sync {shop} {page}")


@mq.job(name="order")
def order(number: int) -> list[object]:
    job = current_job()
    billed, token = job.step("bill", effect, f"bill {number}"), job.step("token", uuid.uuid4)
    paid = job.receive(PAID, timeout=math.inf)
    job.sleep("delivery", YEARS)
    return [billed.cents, str(token), paid.cents, job.receive(PACKED, timeout=math.inf)]


@mq.job(name="index")
def index(last: int) -> None:
    done = current_job().cursor("rows", 0)
    for row in range(done.value + 1, last + 1):
        if STEP == "write" and row == 4:
            raise Discard("stopped")
        RAN.append(f"row {row}")
        done.save(row)


@mq.job(name="gathers")
def gathers() -> list[str]:
    return current_job().gather("parts", [note.s("part 0"), note.options(queue="held", lane="acme").s("part 1")])


@mq.job(name="join")
def join(words: list[str]) -> str:
    return "+".join(words)


def same(what: str, got: object, want: object) -> None:
    if got != want:
        BAD.append(f"{what}: {got!r}, not {want!r}")


def work(done: Callable[[], bool], **options: Any) -> None:
    """Run bursts until `done`, or until so many have passed that it never will be."""
    for _ in range(100):
        Worker(mq, burst=True, **options).run()
        if done():
            return


def write() -> None:
    outbox.create_tables()
    mq.queue("held").pause()
    mq.queue("ordered").pause()
    held = note.options(queue="held")
    jobs = {
        "awaits": order.options(own_id="order-1").enqueue(1),
        "sleeps": order.options(own_id="order-2").enqueue(2),
        "index": index.enqueue(6),
        "gathers": gathers.enqueue(),
        "fan": chain(held.s("fan"), group(note.s(previous()), note.s("other")), join.s(results())).enqueue().job,
        "thanked": held.options(on_success=thank).enqueue("thanked"),
        "remote": mq.remote("note", queue="held").enqueue("remote"),
    }
    jobs["sleeps"].signal(PAID, Payment(42))
    jobs["sleeps"].signal(PACKED, "early")
    for number in (17, 170):
        kept.enqueue(order_id=number)
    for priority in (0, -5, 50, 7):
        note.options(queue="ordered", priority=priority).enqueue(f"priority {priority}")
    for page in range(3):
        sync.enqueue("acme", page)
        sync.enqueue("büro", page)
    mq.lane("acme", queue="held").rate("500/s")
    mq.lane("acme", queue="held").weight(3)
    mq.lane("büro", queue="held").pause(YEARS)
    work(lambda: jobs["index"].state() == "dead" and jobs["gathers"].state() == jobs["sleeps"].state() == "scheduled")
    with Session(engine) as session, session.begin():
        outbox.once(session, "paid:1")
    with engine.begin() as connection, Session(connection) as session:  # a commit that the sender can't see
        outbox.add(session, note.options(priority=3, lane="acme", meta={"a": 1}).s("outbox"))
        session.flush()
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT count(*) FROM echomq_outbox")) == 1
    with closing(sqlite3.connect(DATABASE)) as db:
        DUMP.write_text("".join(f"{line}\n" for line in db.iterdump()), encoding="utf-8")
    IDS.write_text(json.dumps({name: job.id for name, job in jobs.items()}, indent=1) + "\n")


def read() -> None:
    with closing(sqlite3.connect(DATABASE)) as db:
        db.executescript(DUMP.read_text(encoding="utf-8"))
    jobs = {name: mq.handle(each) for name, each in json.loads(IDS.read_text()).items()}
    same(
        "own id",
        (mq.find("order-1").id, order.options(own_id="order-2").enqueue(9).duplicate),
        (jobs["awaits"].id, True),
    )
    same("steps", [each.name for each in jobs["awaits"].info().steps][:2], ["bill", "token"])
    same("completed", [each.result for each in mq.inspect.jobs("books", state="completed", text="order_id=17")], [34])
    lanes = {each.name: each for each in mq.inspect.lanes("held")}
    same(
        "lanes",
        [(each.limit, each.limit_from, each.rate_from) for each in (lanes["acme"], lanes["büro"])],
        [(2, "code", "operator"), (2, "code", "code")],
    )
    same("a pause with an end", lanes["büro"].opens.year >= 2066, True)
    with Session(engine) as session, session.begin():
        same("once", (outbox.once(session, "paid:1"), outbox.once(session, "paid:2")), (False, True))

    mq.queue("ordered").resume()
    work(lambda: len(RAN) >= 4, queues=["ordered"], concurrency=1)
    same("order", RAN, [f"priority {n}" for n in (50, 7, 0, -5)])
    mq.queue("held").resume()
    mq.lane("büro", queue="held").resume()
    same("signals", (jobs["awaits"].signal(PAID, Payment(7)), jobs["sleeps"].signal(PACKED, "late")), (True, False))
    same("retry", jobs["index"].retry(), True)
    same("promote", jobs["sleeps"].promote(), True)
    want = Counter([*RAN, "row 4", "row 5", "row 6", "part 1", "fan", "fan", "other", "thanked", "thank thanked"])
    want.update(["remote", "outbox", *(f"sync {shop} {page}" for shop in ("acme", "büro") for page in range(3))])
    ending = [jobs[name] for name in ("gathers", "fan", "sleeps", "index")]
    work(lambda: not want - Counter(RAN) and all(job.state() == "completed" for job in ending))
    same("did not run", list(want - Counter(RAN)), [])
    same("ran besides", list(Counter(RAN) - want), [])
    if not BAD:
        billed, _, paid, packed = jobs["sleeps"].get(0)
        same("the order that slept", (billed, paid, packed), (6, 42, "early"))
        same(
            "the order that waited",
            (jobs["awaits"].state(), "delivery" in jobs["awaits"].info().why),
            ("scheduled", True),
        )
        same("results", (jobs["gathers"].get(0), jobs["fan"].get(0)), (["part 0", "part 1"], "fan+other"))


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[STEP]()
    sys.exit("\n".join(BAD) or None)
