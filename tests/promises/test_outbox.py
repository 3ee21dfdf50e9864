"""The rows that an earlier version has left in the outbox are sent whole, and its keys still count.

`outbox.sql` has the tables and rows as they were written. To promise a later form, add a row, and a check here.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

from echomq import EchoMQ, State, __version__
from echomq.outbox import Outbox
from promises import last_release
from support.apps import burst, envelope
from support.servers import Server
from support.subprocesses import SOURCE, python


def test_outbox_rows_written_by_an_earlier_version_are_sent(server: Server, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.executescript(Path(__file__).with_name("outbox.sql").read_text(encoding="utf-8"))
        ids = [job_id for (job_id,) in db.execute("select id from echomq_outbox order by id")]
    engine = create_engine(f"sqlite:///{tmp_path}/db", poolclass=NullPool)
    with EchoMQ(server.url, prefix="shop") as mq:
        mq.job(name="mail", queue="mail")(lambda to, subject: f"{to}: {subject}")
        mq.job(name="sync", result_ttl=0)(lambda shop: shop)
        outbox = Outbox(mq, engine)
        outbox.create_tables()
        assert [outbox.flush(), outbox.flush()] == [len(ids), 0]
        plain, laned, at, after = map(mq.handle, ids)

        info, (lane,) = laned.info(), mq.inspect.lanes("default")
        assert (info.queue, info.lane, info.priority, info.meta) == ("shop:default", "crm:acme", 5, {"trace": "a1"})
        assert (lane.limit, lane.rate) == (2, "10/1s")
        assert envelope(mq, laned).items() >= {"max_attempts": 3, "timeout_ms": 60_000, "on_dead": "alert"}.items()
        added = min(datetime.fromtimestamp(after.minted_ms / 1_000, UTC), datetime.now(UTC))
        for job, due in ((at, datetime(2090, 1, 1, tzinfo=UTC)), (after, added + timedelta(days=20_000))):
            assert job.state() is State.SCHEDULED
            assert abs(job.info().due - due) < timedelta(minutes=1)
            assert abs(envelope(mq, job)["expires_ms"] / 1_000 - due.timestamp() - 3_600) < 60
        burst(mq)
        assert (plain.get(0), laned.get(0)) == ("ada: Grüße", "acme")
        with Session(engine) as session:
            assert not outbox.once(session, "paid:17")


SHOP = """
import sys
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from echomq import EchoMQ, Worker, __version__, chain, mint
from echomq.outbox import Outbox

mq, engine = EchoMQ(), create_engine("sqlite:///db")
outbox, note = Outbox(mq, engine), mq.job(name="note", result_ttl=0)(lambda word: print(word))
outbox.create_tables()
print(__version__)
if sys.argv[1] == "add":
    ordered = mq.remote("note", lane="17", lane_ordered=True)
    calls = [note.s("plain"), note.options(own_id="a").s("own"), note.options(own_id="b", id=mint()).s("given")]
    calls += [chain(note.s("child"), note.options(own_id="c").s("parent")), ordered.s("ordered")]
    with engine.begin() as connection, Session(connection) as session, session.begin():
        for call in calls:
            outbox.add(session, call)
        session.connection().exec_driver_sql("create table copy as select * from echomq_outbox")
else:
    Worker(mq, burst=True, concurrency=1).run()
    with engine.begin() as connection:
        connection.exec_driver_sql("insert into echomq_outbox select * from copy")
    assert outbox.flush() == 5
    Worker(mq, burst=True, concurrency=1).run()
"""


@pytest.mark.slow
@pytest.mark.parametrize("adder", ["old", "new"])
def test_last_release_and_this_tree_send_each_others_rows_once(server: Server, tmp_path: Path, adder: str) -> None:
    releases = [(last_release.VERSION, last_release.python_path(tmp_path / "release")), (__version__, SOURCE)]
    printed = []
    for action, (version, path) in zip(("add", "send"), releases[:: 1 if adder == "old" else -1], strict=True):
        done = python("-c", SHOP, action, folder=tmp_path, PYTHONPATH=path, ECHOMQ_URL=server.url)
        assert done.returncode == 0, done.stderr
        printed_version, *printed = done.stdout.split()
        assert printed_version == version
    assert sorted(printed) == ["child", "given", "ordered", "own", "parent", "plain"]
