"""blitzq in its reliable mode, without results: coroutines, awaited sends."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime

import uvloop
from blitzq import Queue, Worker
from handler import URL, ran

queue = Queue("default", redis_url=URL, mode="reliable", store_results=False)


@queue.task
async def task(argument: str) -> None:
    ran(argument)


async def enqueue(argument: str) -> None:
    await task.enqueue(argument)


async def enqueue_many(arguments: Sequence[str]) -> None:
    await task.enqueue_many([(argument,) for argument in arguments])


async def enqueue_many_at(arguments: Sequence[str], due: float) -> None:
    later = task.options(eta=datetime.fromtimestamp(due, UTC))
    await later.enqueue_many([(argument,) for argument in arguments])


def work(concurrency: int) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(Worker(queue, concurrency=concurrency).run())
