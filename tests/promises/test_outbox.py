"""The rows that an earlier version has left in the outbox are sent whole, and its keys still count.

`outbox.sql` has the tables and rows as they were written. To promise a later form, add a row, and a check here.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

from echomq import EchoMQ, State
from echomq.outbox import Outbox
from support.apps import burst, envelope
from support.servers import Server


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
