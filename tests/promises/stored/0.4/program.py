"""A program written for release 0.4, which left what that release was the first to store, and an outbox.

program.py write   made the data and outbox.sql beside this file, once, with EchoMQ at that commit and redis-py
program.py read    is run with each later version on a copy of them

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2036. That includes the items of the
half-read stream, whose expiry `write` extends by hand. Hours are judged by the clock at the time of reading.
"""

import json
import logging
import math
import os
import re
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from zoneinfo import ZoneInfo

from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from echomq import (
    EchoMQ,
    Failure,
    Hours,
    Retry,
    Signal,
    Success,
    Worker,
    chain,
    current_job,
    current_jobs,
    flow,
    group,
    previous,
    results,
)
from echomq.outbox import Outbox

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
DATABASE, DUMP = HOME / "shop.sqlite3", HOME / "outbox.sql"
WRITING = WHAT == "write"
YEARS = timedelta(days=3650)
FAR = datetime(2036, 1, 1, tzinfo=UTC)
DAYS = [
    datetime(2026, 3, day, 6, tzinfo=ZoneInfo("Europe/Berlin")).astimezone(UTC) for day in (24, 25, 26, 27, 30, 31)
]  # summer time begins
RAN: list[str] = []
CALLS: list[int] = []
GO = Signal("go", str)
HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, default_queue="books", queues=["held", "hours", "other"], result_ttl=YEARS)
engine = create_engine(f"sqlite:///{DATABASE}", poolclass=NullPool)
outbox = Outbox(mq, engine)


@dataclass
class Token:
    word: str


@mq.job(name="note", keep_info=True)
def note(word: str) -> str:
    RAN.append(word)
    return word


@mq.job(name="join", lane="joins", lane_limit=3, lane_rate="1000/s")
def join(words: list[str]) -> str:
    return "+".join(words)


@mq.job(name="thank", keep_info=True)
def thank(outcome: Success | Failure) -> None:
    RAN.append(f"{type(outcome).__name__} of {outcome.args[0]} in {current_job().queue}")


@mq.job(name="owing", queue="owed", on_dead=None if WRITING else thank)
def owing(word: str) -> None:
    RAN.append(word)


@mq.job(name="book", lane_by="account", lane_ordered=True)
def book(account: str, number: int) -> None:
    if number == 1 and WRITING:
        raise Retry("the bank is closed", days=3650)
    if number == 2 and not current_job().failures:  # the order must hold through a new failure too
        raise Retry("once", seconds=0.3)
    RAN.append(f"book {account} {number}")


@mq.job(name="night", queue="hours", during=Hours("03:00-03:01" if WRITING else "00:00-24:00", tz="UTC"))
def night() -> None:
    RAN.append("night")


@mq.job(name="report")
def report(what: str) -> list[datetime]:
    job = current_job()
    RAN.append(f"{what} {job.slot:%d}")
    if WRITING and job.slot == DAYS[2]:
        job.pause_lane(YEARS)
    return [*job.interval, job.slot]


@mq.batch(name="embed", queue="items", size=4, wait=1)
def embed(tokens: list[Token], model: str) -> list[str | Retry]:
    CALLS.append(len(tokens))
    return [
        Retry("later", days=3650) if WRITING and each.word == "w1" else f"{model} {each.word} {job.id}"
        for each, job in zip(tokens, current_jobs(), strict=True)
    ]


@mq.job(name="answer")
def answer(stops: bool) -> Iterator[Token]:
    for number in range(6):
        if WRITING and stops and number == 4:
            raise Retry("the model is away", days=3650)
        yield Token(f"wört {number}")


def charge() -> str:
    if WRITING and not current_job().failures:
        raise Retry("declined", seconds=0.05)
    time.sleep(0.05)
    RAN.append("charge")
    return "receipt"


@mq.job(name="order")
def order() -> list[object]:
    job, held = current_job(), note.options(queue="held")
    receipt = job.step("charge", charge)
    job.sleep("nap", 0.1)
    calls = [
        note.s("part 0"),
        held.options(lane="acme").s("part 1"),
        flow(join.s(results()), [held.s("part 2"), note.s("part 3")]),
    ]
    return [receipt, *job.gather("parts", calls if WRITING else calls[::-1])]  # each call keeps its result in any order


@mq.job(name="twice")
def twice() -> list[str | None]:
    return [current_job().receive(GO, timeout=0.05), current_job().receive(GO, timeout=math.inf)]


def work(done, **options) -> None:
    for _ in range(20):
        Worker(mq, burst=True, **options).run()
        if done():
            return
        time.sleep(0.3)


def events(job, after: str | None = None) -> list[dict[str, str]]:
    body = b"".join(job.stream(timeout=0.5).sse_blocking(after)).decode()
    return [dict(re.findall(r"^(\w+): (.*)", each, re.MULTILINE)) for each in body.split("\n\n") if "data:" in each]


def write() -> None:
    import redis

    sys.tracebacklimit = 0  # so that stored errors hold no path
    outbox.create_tables()
    mq.queue("held").pause()
    held, timed, now = note.options(queue="held"), note.options(queue="hours"), datetime.now(UTC)
    closed = [f"{now + timedelta(minutes=n):%H:%M}" for n in range(3)]
    jobs = {
        **{f"book {n}": book.enqueue("a", n) for n in range(4)},
        **{f"item {n}": embed.enqueue(Token(f"w{n}"), f"m{n % 2}") for n in range(2)},
        "mostly": timed.options(during=Hours(f"{closed[2]}-{closed[0]}", tz="UTC")).enqueue("mostly"),
        "rarely": timed.options(
            during=Hours("03:00-04:00", days="sun", tz="Asia/Tokyo", exclude=date(2027, 1, 3))
        ).enqueue("rarely"),
        "night": night.enqueue(),
        "half": answer.enqueue(True),
        "whole": answer.enqueue(False),
        "order": order.enqueue(),
        "twice": twice.enqueue(),
        "late parent": flow(
            join.options(dedup="sums", priority=5).after(YEARS).s(results()),
            [note.s("early"), held.options(lane="acme").s("in a lane"), note.after(YEARS).s("delayed")],
        )
        .enqueue()
        .job,
        "expiring parent": flow(join.options(own_id="flow-1", expires=60).s(results()), [held.s("slow")]).enqueue().job,
        "nested": chain(held.s("first"), flow(join.s(results()), [note.s(previous()), note.s("second")])).enqueue().job,
        "calls late": held.options(on_success=thank.options(lane="thanks", priority=9).after(YEARS)).enqueue(
            "calls late"
        ),
        "calls far": held.options(on_success=thank.options(queue="other")).enqueue("calls far"),
        "key holder": held.options(dedup="taken").enqueue("key holder"),
    }
    report.cron("0 6 * * mon-fri", name="sales", tz="Europe/Berlin", paused=True).register("sales")
    jobs |= {
        f"slot {n}": job for n, job in enumerate(mq.schedule("sales").backfill(DAYS[1], DAYS[-1] + timedelta(hours=1)))
    }
    work(lambda: "part 3" in RAN and "sales 26" in RAN and jobs["twice"].info().attempts == 2)
    jobs |= {f"item {n}": embed.enqueue(Token(f"w{n}"), f"m{n % 2}") for n in range(2, 10)}
    owing.enqueue("owed").cancel("unwanted")
    heard = events(jobs["half"])
    server = redis.Redis(unix_socket_path=str(next(HOME.glob("**/*.sock"))))
    assert len(heard) == 4
    assert server.expire(f"emq:{{books}}:job:{jobs['half'].id}:output", YEARS)
    with engine.begin() as connection, Session(connection) as session:  # a commit that the sender can't see
        rows = {
            "own": note.options(own_id="row-1").s("row with an id"),
            "own again": note.options(own_id="row-1").s("row with an id"),
            "dedup": held.options(dedup="taken").s("must not run"),
            "throttle": note.throttle("daily", YEARS).s("row with a throttle"),
            "hours": note.options(during=Hours("00:00-24:00", tz="UTC")).s("row with hours"),
            "ordered": book.s("a", 4),
            "item": embed.s(Token("row"), "m0"),
            "flow": chain(
                note.s("row"), group(note.s(previous()), note.s("flow")), join.options(dedup="row").s(results())
            ),
        }
        jobs |= {f"row {name}": outbox.add(session, call) for name, call in rows.items()}
        session.flush()
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT count(*) FROM echomq_outbox")) == len(rows)
    with closing(sqlite3.connect(DATABASE)) as db:
        DUMP.write_text("\n".join(db.iterdump()) + "\n", encoding="utf-8")
    (HOME / "ids.json").write_text(
        json.dumps(
            {
                "jobs": {name: job.id for name, job in jobs.items()},
                "closed": closed[:2],
                "heard": heard[1]["id"],
                "timeline": recorded(jobs["order"]),
            }
        )
    )
    print(len(jobs), "jobs named;", sorted(RAN), recorded(jobs["order"]))


def recorded(job) -> list[list[object]]:
    return [
        [each.kind, each.name * (each.kind != "run"), each.start.timestamp(), each.end.timestamp(), bool(each.error)]
        for each in job.info().timeline
        if each.kind in ("run", "step", "sleep")
    ]


def read() -> None:
    with closing(sqlite3.connect(DATABASE)) as db:
        db.executescript(DUMP.read_text(encoding="utf-8"))
    kept, bad = json.loads((HOME / "ids.json").read_text()), []
    ids = kept["jobs"]

    def job(name: str):
        return mq.handle(ids[name])

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    def is_open(name: str, at: datetime) -> bool:
        tokyo = at.astimezone(ZoneInfo("Asia/Tokyo"))
        if name == "mostly":
            return f"{at.astimezone(UTC):%H:%M}" not in kept["closed"]
        return (tokyo.weekday(), tokyo.hour) == (6, 3) and tokyo.date() != date(2027, 1, 3)

    def waiting(name: str) -> list:
        return [each for each in mq.inspect.jobs(state="scheduled", name=name) if each.due > FAR]

    # As it was left
    lanes = {each.name: each for each in mq.inspect.lanes("books")}
    same("limits", [lanes[name].limit for name in ("a", "backfill:sales", "joins")], [1, 1, 3])
    same(
        "the lane waits",
        (lanes["a"].opens > FAR, "bank" in job("book 1").info().error, ids["book 1"] in job("book 2").info().why),
        (True,) * 3,
    )
    same(
        "put off",
        [(job(name).state(), job(name).info().failures) for name in ("mostly", "rarely", "night")],
        [("scheduled", 0)] * 3,
    )
    same("put off until", job("rarely").info().due, datetime(2027, 1, 9, 18, tzinfo=UTC))
    again = mq.schedule("sales").backfill(DAYS[3], DAYS[-1] + timedelta(hours=1))
    same("the backfill again", [each.id for each in again], [ids[f"slot {n}"] for n in (2, 3, 4)])
    words = [{"word": f"wört {n}"} for n in range(6)]
    same("the items so far", [json.loads(each["data"]) for each in events(job("half"), kept["heard"])], words[2:4])
    same("a whole stream", list(answer.handle(ids["whole"]).stream(timeout=5)), [Token(**each) for each in words])
    same("timeline", recorded(job("order")), kept["timeline"])
    same(
        "the keys of flows",
        (mq.find("flow-1").id, join.options(dedup="sums").enqueue([]).id),
        (ids["expiring parent"], ids["late parent"]),
    )

    # Hours, the outbox, and all that nothing holds
    began = datetime.now(UTC)
    for name in ("mostly", "rarely", "night", "item 1"):
        job(name).promote()
    want = Counter(
        [
            "night",
            "Failure of owed in owed",
            "row with an id",
            "row with a throttle",
            "row with hours",
            "row",
            "row",
            "flow",
        ]
    )
    work(lambda: not want - Counter(RAN) and sum(CALLS) == 10)
    mq.queue("hours").pause()
    for name in ("mostly", "rarely"):
        if is_open(name, began) == is_open(name, datetime.now(UTC)):
            same(f"{name} open, it ran", name in RAN, is_open(name, began))
        if name in RAN:
            RAN.remove(name)
        else:
            due = job(name).info().due
            same(
                f"{name} open, it is due at an opening",
                (is_open(name, due - timedelta(seconds=1)), is_open(name, due)),
                (False, True),
            )
    # Only now, since a job that gathers is due every 15 minutes, and then not listed as waiting.
    same(
        "waits",
        [[each.id for each in mq.inspect.jobs(waits_for=wait)] for wait in ("gather", GO)],
        [[ids["order"]], [ids["twice"]]],
    )
    same("ran while held", list(Counter(RAN) - want), [])
    same("items share calls", 1 < max(CALLS, default=0) <= 4, True)
    same(
        "the keys of rows",
        (job("row dedup").state(), note.throttle("daily", YEARS).enqueue("no").id),
        ("absent", ids["row throttle"]),
    )

    # Let everything go
    mq.queue("held").resume()
    mq.lane("backfill:sales").resume()
    same(
        "let go",
        [
            job("book 1").promote(),
            job("half").promote(),
            job("twice").signal(GO, "now"),
            *(mq.handle(each.id).promote() for each in waiting("note")),
        ],
        [True] * 4,
    )
    books, slots = [f"book a {n}" for n in (1, 2, 3, 4)], ["sales 27", "sales 30", "sales 31"]
    want += Counter(
        [
            *books,
            *slots,
            "part 1",
            "part 2",
            "in a lane",
            "delayed",
            "slow",
            "first",
            "first",
            "second",
            "calls late",
            "calls far",
            "Success of calls far in other",
            "key holder",
        ]
    )
    work(lambda: not want - Counter(RAN) and waiting("join"))
    late = waiting("join") + waiting("thank")
    same(
        "a parent and a callback that wait",
        [(each.lane, each.priority) for each in late],
        [("joins", 5), ("thanks", 9)],
    )
    for each in late:
        mq.handle(each.id).promote()
    want["Success of calls late in held"] = 1
    ends = {
        "order": ["receipt", "part 2+part 3", "part 1", "part 0"],
        "twice": [None, "now"],
        "late parent": "early+in a lane+delayed",
        "expiring parent": "slow",
        "nested": "first+second",
        "row flow": "row+flow",
        "half": words,
        "row item": f"m0 row {ids['row item']}",
        **{f"item {n}": f"m{n % 2} w{n} {ids[f'item {n}']}" for n in range(10)},
    }
    work(lambda: not want - Counter(RAN) and all(job(name).state() == "completed" for name in ends))
    same("did not run", list(want - Counter(RAN)), [])
    same("ran besides", list(Counter(RAN) - want), [])
    same("order", [[each for each in RAN if each in row] for row in (books, slots)], [books, slots])
    same("dead", [each.name for each in mq.inspect.jobs(state="dead")], ["owing"])
    if not bad:
        for name, result in ends.items():
            same(name, job(name).get(0), result)
        same(
            "intervals",
            [report.handle(ids[f"slot {n}"]).get(0) for n in range(5)],
            [[a, b, b] for a, b in pairwise(DAYS)],
        )
        same(
            "the rest of the stream",
            [json.loads(each["data"]) for each in events(job("half"), kept["heard"])],
            [*words[2:], "completed"],
        )
        with engine.connect() as connection:
            same("rows left", connection.scalar(text("SELECT count(*) FROM echomq_outbox")), 0)
    sys.exit("\n".join(bad) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
