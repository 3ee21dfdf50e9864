"""blitzq in its reliable mode. It has no middleware and restores no dataclass, so the job does both."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Any

import uvloop
from blitzq import Queue
from handler import URL, become

from adapters.everyday import PLAIN, Order, atotal, order, total

asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())
queue = Queue("default", redis_url=URL, mode="reliable", result_ttl=3600)
took: dict[str, float] = {}


def timed(fields: dict[str, Any]) -> dict[str, int]:
    began = time.monotonic()
    result = total(Order(**fields))
    took["task"] = time.monotonic() - began
    return result


async def atimed(fields: dict[str, Any]) -> dict[str, int]:
    began = time.monotonic()
    result = await atotal(Order(**fields))
    took["task"] = time.monotonic() - began
    return result


task = queue.task(name="task", timeout=30, retries=12)(timed if PLAIN else atimed)


async def enqueue(argument: str) -> None:
    await task.enqueue(order(argument))


async def enqueue_many(arguments: Sequence[str]) -> None:
    await task.enqueue_many([(order(argument),) for argument in arguments])


def work(concurrency: int) -> None:
    become(f"blitzq worker {__name__}:queue", f"--concurrency {concurrency}" if concurrency else "")
