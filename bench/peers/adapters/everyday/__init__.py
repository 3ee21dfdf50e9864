"""The everyday job in each library, run by that library's own worker command.

It takes a dataclass, has a timeout and one middleware, is acknowledged after it ran, and keeps its result for an hour.
`work(0)` leaves the concurrency as the library ships it.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from handler import note

T = TypeVar("T")

_variant = json.loads(os.environ["BENCH_VARIANT"]) if os.environ["BENCH_VARIANT"].startswith("{") else {}
MIXED = _variant.get("kind") == "mixed"
"""Whether every 200th job blocks for 20 ms."""
PLAIN = _variant.get("kind") == "plain" or MIXED
"""Whether the job is a plain function, not a coroutine function."""
WAIT = _variant.get("wait_ms", 0) / 1_000
"""Seconds that an async job waits, as if for another service."""
AUTO = _variant.get("auto", False)
"""Whether EchoMQ runs with `--concurrency auto`."""
QUEUES = ["default", *(f"queue{number}" for number in range(1, _variant.get("queues", 1)))]
"""The queues that the jobs go to in turn. One worker serves them all."""
_places = asyncio.Semaphore(_variant["places"]) if "places" in _variant else None
"""Those of the service, if they are limited. A job then records its end too, as -1 minus its number."""


@dataclass
class Order:
    number: int
    customer: str
    items: list[int]


def order(argument: str) -> Order:
    """About as many bytes as the argument itself."""
    return Order(int(argument[:8]), argument[9:64], [1, 2, 3])


def in_turn(tasks: Sequence[T], argument: str) -> T:
    """The task for this job, given one task for each of `QUEUES`."""
    return tasks[int(argument[:8]) % len(tasks)]


def total(order: Order) -> dict[str, int]:
    note(order.number)
    if MIXED and order.number % 200 == 0:
        time.sleep(0.02)
    return {"total": sum(order.items)}


async def atotal(order: Order) -> dict[str, int]:
    result = total(order)
    if _places is not None:
        async with _places:
            await asyncio.sleep(WAIT)
        note(-1 - order.number)
    elif WAIT:
        await asyncio.sleep(WAIT)
    return result
