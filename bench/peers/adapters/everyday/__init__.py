"""The everyday job in each library, run by that library's own worker command.

It takes a dataclass, has a timeout and one middleware, is acknowledged after it ran, and keeps its result for an hour.
`work(0)` leaves concurrency and log as the library ships them. Another number is the concurrency, with a log
line for each job.
"""

from __future__ import annotations

import os
from dataclasses import dataclass

from handler import note

PLAIN = os.environ["BENCH_VARIANT"].startswith("plain")
"""Whether the job is a plain function, not a coroutine function."""
ALIKE = os.environ["BENCH_VARIANT"].endswith("alike")
"""Whether a library that logs no jobs by itself is made to."""


@dataclass
class Order:
    number: int
    customer: str
    items: list[int]


def order(argument: str) -> Order:
    """About as many bytes as the argument itself."""
    return Order(int(argument[:8]), argument[9:64], [1, 2, 3])


def total(order: Order) -> dict[str, int]:
    note(order.number)
    return {"total": sum(order.items)}


async def atotal(order: Order) -> dict[str, int]:
    return total(order)
