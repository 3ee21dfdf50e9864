"""The shop's jobs. A worker of its own: echomq worker examples.fastapi_orders.tasks:mq"""

from datetime import timedelta

from examples.fastapi_orders.database import Item, Order, Session, engine

from echomq import Cron, EchoMQ
from echomq.outbox import Outbox

mq = EchoMQ()
outbox = Outbox(mq, engine)
mq.on_shutdown(engine.dispose)


@mq.job(queue="orders")
async def charge(number: int) -> None:
    async with Session.begin() as session:
        if await outbox.aonce(session, f"charged:{number}"):  # a job may run twice; this block commits once
            order = await session.get_one(Order, number)
            order.charged_cents += order.quantity * (await session.get_one(Item, order.item)).cents
            await outbox.aadd(session, send_receipt.s(order.address, order.charged_cents))


@mq.job(queue="mail")
async def send_receipt(to: str, cents: int) -> None:
    print(f"to {to}: you paid {cents / 100:.2f}", flush=True)


@mq.job(queue="orders", schedule=Cron("@daily", tz="UTC"))
async def forget_old_keys() -> None:
    await outbox.aforget(timedelta(days=90))
