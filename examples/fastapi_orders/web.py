"""A shop in FastAPI and SQLAlchemy, where an order and its job are one transaction. This starts it, with a worker:

    pip install '.[outbox]' aiosqlite fastapi uvicorn
    uvicorn examples.fastapi_orders.web:app

Then order at http://localhost:8000/docs, and watch the jobs at http://localhost:8000/queue/. Or:

    curl localhost:8000/orders --json '{"address": "ada@example.org", "item": "tea", "quantity": 2}'
    curl localhost:8000/orders/1
"""

import asyncio
import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from examples.fastapi_orders.database import Item, Order, Session, create_tables
from examples.fastapi_orders.tasks import charge, mq, outbox
from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, Field
from sqlalchemy import update

from echomq import Worker
from echomq.dashboard import dashboard


def stop_server_if_failed(serving: asyncio.Task[None]) -> None:
    """Without this, the web server would go on taking orders that no worker charges."""
    if not serving.cancelled() and serving.exception() is not None:
        signal.raise_signal(signal.SIGTERM)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    await create_tables()
    await outbox.acreate_tables()
    worker = Worker(mq)  # in production, run `echomq worker` beside the web server instead
    async with mq:
        serving = asyncio.create_task(worker.serve())
        serving.add_done_callback(stop_server_if_failed)
        try:
            yield
        finally:
            worker.stop()
            await serving


app = FastAPI(lifespan=lifespan)
app.mount("/queue", dashboard(mq, allow=lambda _: "read", hosts=["localhost", "127.0.0.1"]))


class NewOrder(BaseModel):
    address: str = Field(examples=["ada@example.org"])
    item: str = Field(examples=["tea"])
    quantity: int = Field(ge=1, le=1_000)


@app.post("/orders", status_code=201)
async def place_order(new: NewOrder) -> dict[str, int | str]:
    async with Session.begin() as session:
        if await session.get(Item, new.item) is None:
            raise HTTPException(404, "there is no such item")
        order = Order(**new.model_dump())
        session.add(order)
        await session.flush()
        job = await outbox.aadd(session, charge.s(order.id))
        take = update(Item).where(Item.name == new.item).values(stock=Item.stock - new.quantity).returning(Item.stock)
        if (await session.execute(take)).scalar_one() < 0:
            raise HTTPException(409, "out of stock")  # rolls back the order, and its job with it
    return {"order": order.id, "job": job.id}


@app.get("/orders/{number}")
async def show_order(number: int) -> dict[str, int | str]:
    async with Session() as session:
        if (order := await session.get(Order, number)) is None:
            raise HTTPException(404, "there is no such order")
    return {"item": order.item, "quantity": order.quantity, "charged_cents": order.charged_cents}
