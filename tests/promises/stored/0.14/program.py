"""A program written for release 0.14, with what that release added to the stored data.

program.py write   made the data and outbox.sql beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of them

Both work in the folder $ECHOMQ_HOME, so the copy is a server that has moved. It holds jobs that were replaced, and
outbox rows that name their server: with an own id, with a given id, of another app and of a test. What waits or is
kept, is so until January 2047.
"""

import json
import logging
import os
import sqlite3
import sys
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path

from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

from echomq import Discard, EchoMQ, Worker, chain, mint
from echomq.errors import StateError
from echomq.outbox import Outbox

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
DATABASE, DUMP = HOME / "shop.sqlite3", HOME / "outbox.sql"
YEARS = timedelta(days=7300)
RAN: list[str] = []

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=YEARS)
engine = create_engine(f"sqlite:///{DATABASE}", poolclass=NullPool)
outbox = Outbox(mq, engine)


@mq.job(name="note")
def note(word: str) -> None:
    if not word:
        raise Discard("no word")
    RAN.append(word)


def leave(box: Outbox, call) -> None:
    """Commit a row that only a sweep will send."""
    with engine.begin() as connection, Session(connection) as session, session.begin():
        box.add(session, call)
        session.info.clear()


def write() -> None:
    moved = note.options(own_id="moved", replace=True)
    jobs = {"failed": moved.enqueue("")}
    outbox.create_tables()
    Worker(mq, burst=True).run()
    jobs["replaced"] = moved.after(YEARS).enqueue("replaced")
    jobs["successor"] = moved.after(YEARS).enqueue("successor")
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))
    brief = note.options(result_ttl=0)
    leave(outbox, brief.options(own_id="own").s("own id"))
    leave(outbox, brief.options(own_id="given", id=mint()).s("given id"))
    leave(outbox, chain(note.s("child"), brief.options(own_id="flow").s("parent")))
    with mq.eager():
        leave(outbox, note.s("of a test"))
    other = EchoMQ("valkey://billing.example")
    leave(Outbox(other, engine), other.remote("billing.charge").s())
    with closing(sqlite3.connect(DATABASE)) as db:
        DUMP.write_text("\n".join(db.iterdump()) + "\n", encoding="utf-8")


def read() -> None:
    jobs = {name: mq.handle(job_id) for name, job_id in json.loads((HOME / "ids.json").read_text()).items()}
    assert mq.find("moved").id == jobs["successor"].id
    assert jobs["replaced"].info().error == f"cancelled: replaced by {jobs['successor'].id}"
    for name in ("failed", "replaced"):
        with suppress(StateError):
            jobs[name].retry()
        assert jobs[name].state() == "dead"
    mq.inspect.jobs(state="scheduled").promote()
    for _ in range(2):  # the second time, the rows have come back
        DATABASE.unlink(missing_ok=True)
        with closing(sqlite3.connect(DATABASE)) as db:
            db.executescript(DUMP.read_text(encoding="utf-8"))
            assert outbox.flush() == 3
            assert db.execute("select count(*) from echomq_outbox").fetchone() == (2,)
        Worker(mq, burst=True).run()
        assert sorted(RAN) == ["child", "given id", "own id", "parent", "successor"], RAN
        assert [mq.find(own_id) for own_id in ("own", "given", "flow")] == [None] * 3


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
