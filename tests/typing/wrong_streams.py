"""Uses of jobs that yield which a type checker must reject: see `wrong.py`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

from echomq import EchoMQ

mq = EchoMQ("valkey://localhost")


@mq.job
async def answer(question: str) -> AsyncIterator[str]:
    yield question


@mq.job
def count(end: int) -> Iterator[int]:
    yield from range(end)


@mq.job
def add(a: int, b: int) -> int:
    return a + b


async def uses(job_id: str) -> str:
    job = await answer.aenqueue(1)  # wrong
    add.enqueue(1, 2).stream()  # wrong
    job.stream("soon")  # wrong
    job.stream().sse(1)  # wrong
    await job.stream()  # wrong
    next(count(3))  # wrong
    for number in count.enqueue(3).stream():
        number.upper()  # wrong
    for item in mq.handle(job_id).stream():
        item.upper()  # wrong
    return await job.result()  # wrong
