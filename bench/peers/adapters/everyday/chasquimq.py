"""ChasquiMQ: an engine in Rust. It has no worker command, timeout or middleware, and restores no dataclass.

So the worker is this process, and the job does the rest.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import asdict

import uvloop
from chasquimq import Job, Queue, Worker
from handler import URL

from adapters.everyday import Order, atotal, order

queue = Queue("default", redis_url=URL)
close = queue.close
took: dict[str, float] = {}


async def task(job: Job) -> dict[str, int]:
    began = time.monotonic()
    async with asyncio.timeout(30):
        result = await atotal(Order(**job.data))
    took[job.name] = time.monotonic() - began
    return result


async def enqueue(argument: str) -> None:
    await queue.add("task", asdict(order(argument)))


async def enqueue_many(arguments: Sequence[str]) -> None:
    await queue.add_bulk([{"name": "task", "data": asdict(order(argument))} for argument in arguments])


def work(concurrency: int) -> None:
    options = {"concurrency": concurrency} if concurrency else {}
    uvloop.run(Worker("default", task, redis_url=URL, store_results=True, result_ttl_ms=3_600_000, **options).run())
