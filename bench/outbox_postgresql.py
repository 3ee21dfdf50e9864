"""Compares a commit with one job with that of another checkout: python bench/outbox_postgresql.py OTHER [ROUNDS]

PostgreSQL has its default settings, so it syncs. The trees take short turns, first with an empty table, and then beside
200,000 old rows that no worker sends. The exit code is 1 if a commit of this tree costs more than 1.1 syncs of the WAL.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from subprocess import PIPE, Popen
from typing import Any

from _server import Server

from echomq.identity.minter import Minter, wall_clock_ms

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from support.postgres import Database, Postgres

BACKLOG, COMMITS = 200_000, 50

SET_UPS = {
    "SQLAlchemy": """
import sqlalchemy as sa
from sqlalchemy.orm import Session
from echomq import EchoMQ
from echomq.outbox import Outbox

mq, engine = EchoMQ(URL), sa.create_engine(DATABASE["url"])
outbox, work = Outbox(mq, engine), mq.remote("work", queue="default")
outbox.create_tables()
disconnect = engine.dispose

def commit():
    with Session(engine) as session, session.begin():
        return outbox.add(session, work.s("x" * 100))
""",
    "Django": """
import django
from django.conf import settings

backend = {"BACKEND": "echomq.django.Backend", "OPTIONS": {"url": URL, "outbox": True}}
settings.configure(INSTALLED_APPS=["echomq.django"], DATABASES={"default": DATABASE}, TASKS={"default": backend})
django.setup()
from django.core.management import call_command
from django.db import connection, transaction
from echomq.django import mq, outbox

call_command("migrate", verbosity=0)
work, disconnect = mq.remote("work", queue="default"), connection.close
commit = transaction.atomic(lambda: outbox.add(connection, work.s("x" * 100)))
""",
}
PROGRAM = """
import json, logging, sys, time

logging.disable()
URL, DATABASE = sys.argv[1], json.loads(sys.argv[2])
{set_up}
for line in sys.stdin:
    seconds, began = [], time.process_time()
    for _ in range(int(line)):
        start, job = time.perf_counter(), commit()
        seconds.append(time.perf_counter() - start)
    processor = time.process_time() - began
    assert job.state() == "pending"
    if int(line) > {commits}:
        disconnect()  # PostgreSQL then publishes the connection's counts
    print(json.dumps([processor / len(seconds), seconds]), flush=True)
"""

Turn = Callable[[int], list[Any]]


@contextmanager
def sender(checkout: Path, library: str, db: Database) -> Iterator[Turn]:
    """Yield a function that commits so many times, and returns the mean processor time and each commit's duration."""
    program = PROGRAM.format(set_up=SET_UPS[library], commits=COMMITS)
    settings, environment = db.django | {"url": db.url}, os.environ | {"PYTHONPATH": str(checkout / "src")}
    with Server() as server:
        words = [sys.executable, "-c", program, server.url, json.dumps(settings)]
        with Popen(words, env=environment, stdin=PIPE, stdout=PIPE, text=True) as child:

            def turn(commits: int) -> list[Any]:
                print(commits, file=child.stdin, flush=True)
                return json.loads(child.stdout.readline())

            yield turn


def syncs_per_commit(turn: Turn, db: Database) -> float:
    def syncs_after(commits: int) -> int:
        turn(commits)
        while db.sql("select from pg_stat_activity where datname = %s and pid <> pg_backend_pid()", db.name):
            pass
        is_before_18 = db.sql("select current_setting('server_version_num')::int < 180000")[0][0]
        query = "select sum(fsyncs) from pg_stat_io where object = 'wal'"
        return int(db.sql("select wal_sync from pg_stat_wal" if is_before_18 else query)[0][0])

    before = syncs_after(2 * COMMITS)
    return (syncs_after(3_000) - before) / 3_000


def add_backlog(db: Database) -> None:
    ids = Minter(1, lambda: wall_clock_ms() - 3_600_000).mint_many(BACKLOG)
    envelope = {"v": 1, "job": "work", "args": ["x" * 100], "kwargs": {}}
    call = json.dumps({"v": 1, "added_ms": 0, "options": {"queue": "default", "id": "ID"}, "envelope": envelope})
    db.sql("insert into echomq_outbox select id, replace(%s, 'ID', id), now() from unnest(%s::text[]) id", call, ids)
    db.sql("vacuum analyze echomq_outbox")


def report(what: str, pairs: list[list[float]]) -> None:
    this, other = map(median, zip(*pairs, strict=True))
    ratio = median(this / other for this, other in pairs)
    print(f"  {what}: {this * 1e6:,.0f} µs, against {other * 1e6:,.0f}: {ratio:.2f} times")


def compare(postgres: Postgres, library: str, other: Path, rounds: int) -> float:
    """Print the figures of one library, and return this tree's syncs for each commit."""
    databases = [postgres.create_database() for _ in range(2)]
    with ExitStack() as stack:
        trees = zip((Path(__file__).parents[1], other), databases, strict=True)
        turns = [stack.enter_context(sender(tree, library, db)) for tree, db in trees]
        syncs = list(map(syncs_per_commit, turns, databases, strict=True))
        print(f"{library}\n  syncs of the WAL: {syncs[0]:.2f}, against {syncs[1]:.2f}")
        report("processor time", [[turn(COMMITS)[0] for turn in turns] for _ in range(rounds)])
        for db in databases:
            add_backlog(db)
        report(
            "median commit beside the backlog", [[median(turn(COMMITS)[1]) for turn in turns] for _ in range(rounds)]
        )
        print(f"  rows taken along: {BACKLOG - databases[0].sql('select count(*) from echomq_outbox')[0][0]:,}")
    return syncs[0]


def main() -> int:
    if len(sys.argv) < 2 or not Path(sys.argv[1], "src", "echomq").is_dir():
        raise SystemExit(__doc__)
    rounds = int(sys.argv[2]) if sys.argv[2:] else 60
    with Postgres(settings=()) as postgres:
        return int(max(compare(postgres, library, Path(sys.argv[1]), rounds) for library in SET_UPS) > 1.1)


if __name__ == "__main__":
    sys.exit(main())
