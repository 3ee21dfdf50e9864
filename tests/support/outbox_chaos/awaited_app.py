"""The outbox chaos app for async SQLAlchemy."""

import asyncio
import os
from contextlib import suppress

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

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
engine = create_async_engine(os.environ["DATABASE_URL"])
outbox = Outbox(mq, engine)


def create_tables() -> None:
    asyncio.run(outbox.acreate_tables())


@mq.job
async def book(number: int) -> None:
    note("ran", number)
    async with AsyncSession(engine) as session, session.begin():
        if await outbox.aonce(session, f"booked:{number}"):
            await session.execute(text("insert into effects values (:number)"), {"number": number})
    fail_some(number)


@mq.job(**ORDERED)
async def book_in_order(number: int, account: int) -> None:
    await book.function(number)


async def order(number: int) -> None:
    account = account_of(number)
    call = book.s(number) if account is None else book_in_order.s(number, account)
    async with AsyncSession(engine) as session, session.begin():
        with suppress(RollbackError):
            async with session.begin_nested():
                await session.execute(text("insert into orders values (:number)"), {"number": number})
                await outbox.aadd(session, call)
                roll_back(number, savepoint=True)
        roll_back(number, savepoint=False)


async def ping() -> None:
    await (await engine.connect()).close()


def main(place: int) -> None:
    with asyncio.Runner() as runner:
        send_forever(place, lambda number: runner.run(order(number)), lambda: runner.run(ping()), DBAPIError)
