"""The outbox chaos app for blocking SQLAlchemy."""

import os
from contextlib import suppress

from sqlalchemy import create_engine, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from echomq import EchoMQ
from echomq.outbox import Outbox
from support.outbox_chaos.common import (
    OPTIONS,
    ORDERED,
    RollbackError,
    account_of,
    fail_some,
    note,
    roll_back,
    send_forever,
)

mq = EchoMQ(**OPTIONS)
engine = create_engine(os.environ["DATABASE_URL"])
outbox = Outbox(mq, engine)
create_tables = outbox.create_tables


@mq.job
def book(number: int) -> None:
    note("ran", number)
    with Session(engine) as session, session.begin():
        if outbox.once(session, f"booked:{number}"):
            session.execute(text("insert into effects values (:number)"), {"number": number})
    fail_some(number)


@mq.job(**ORDERED)
def book_in_order(number: int, account: int) -> None:
    book.function(number)


def order(number: int) -> None:
    account = account_of(number)
    call = book.s(number) if account is None else book_in_order.s(number, account)
    with Session(engine) as session, session.begin():
        with suppress(RollbackError), session.begin_nested():
            session.execute(text("insert into orders values (:number)"), {"number": number})
            outbox.add(session, call)
            roll_back(number, savepoint=True)
        roll_back(number, savepoint=False)


def main(place: int) -> None:
    send_forever(place, order, lambda: engine.connect().close(), DBAPIError)
