"""The outbox, on an SQLite database that all simulated processes share."""

import sqlite3

import sqlalchemy
from sqlalchemy.orm import Session

from echomq import chain
from echomq.outbox import Outbox, metadata
from support.faults.scenarios import variants


def connect():
    return sqlite3.connect("file:shop?mode=memory&cache=shared", uri=True, check_same_thread=False)


@variants(
    outbox=lambda app: [app.say.s("x"), app.say_in_b.s("y")],
    outbox_flow=lambda app: [chain(app.say.s("x"), app.say_in_b.s("y"))],
    outbox_key=lambda app: [app.say.options(dedup="k").s("x"), app.say_in_b.s("y")],
    outbox_own_id=lambda app: [app.say.options(own_id="k", result_ttl=0).s("x"), app.say_in_b.s("y")],
)
def committed_rows_run_once(world, calls):
    def commit(app):
        with Session(engine) as session, session.begin():
            handles = [app.outbox.add(session, call) for call in calls(app)]
        return handles[-1]

    database, engine = connect(), sqlalchemy.create_engine("sqlite:///shop", creator=connect)
    metadata.create_all(engine)
    world.define("outbox", lambda mq: Outbox(mq, engine))
    world.start_workers()
    sent = world.call(commit)
    world.check(sent.error is None, f"the commit raised {sent.error!r}")
    world.until(lambda: not database.execute("SELECT id FROM echomq_outbox").fetchall(), "rows stay in the outbox")
    world.expect("x", "y", sent=sent if sent.confirmed else None, result="y")  # a killed sender has committed too
