"""EchoMQ: coroutines, awaited sends."""

from __future__ import annotations

import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from handler import URL, ran

from echomq import EchoMQ, Worker

mq = EchoMQ(URL, wire=6 if os.environ["BENCH_WIRE"] == "6" else 4)


@mq.job(queue="bench", name="task", result_ttl=timedelta(0))
async def task(argument: str) -> None:
    ran(argument)


async def enqueue(argument: str) -> None:
    await task.aenqueue(argument)


async def enqueue_many(arguments: Sequence[str]) -> None:
    await mq.aenqueue_many([task.s(argument) for argument in arguments])


async def enqueue_many_at(arguments: Sequence[str], due: float) -> None:
    later = task.at(datetime.fromtimestamp(due, UTC))
    await mq.aenqueue_many([later.s(argument) for argument in arguments])


async def close() -> None:
    await mq.aclose()


def work(concurrency: int) -> None:
    Worker(mq, concurrency=concurrency).run()
