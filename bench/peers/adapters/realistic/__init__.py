"""The realistic job in each library, with that library's own worker command and no setting changed.

It is a plain function that takes a pydantic model of 1 kB and writes it to PostgreSQL, on one connection for each
thread. The variant is the address of the database. Without one, the job writes nothing.
"""

from __future__ import annotations

import os
import threading
from typing import Any

import psycopg
from handler import note
from pydantic import BaseModel

DATABASE = os.environ["BENCH_VARIANT"]
_thread = threading.local()


class Item(BaseModel):
    sku: str
    title: str
    count: int
    price: float


class Order(BaseModel):
    number: int
    email: str
    items: list[Item]


def order(argument: str) -> Order:
    """An order with 1 kB of JSON."""
    items = [Item(sku=f"SKU-{n:06}", title="A long-sleeved linen shirt, blue", count=n, price=9.5) for n in range(12)]
    return Order(number=int(argument[:8]), email="ada@example.org", items=items)


def save(order: Order) -> None:
    if DATABASE:
        if not hasattr(_thread, "database"):
            _thread.database = psycopg.connect(DATABASE, autocommit=True)
        _thread.database.execute("insert into orders values (%s, %s)", (order.number, order.model_dump_json()))
    note(order.number)


def save_fields(fields: dict[str, Any]) -> None:
    """The job for a library that restores no model."""
    save(Order.model_validate(fields))
