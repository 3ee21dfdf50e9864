"""Uses of jobs that yield which a type checker must accept: see `right.py`."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from typing import assert_type

from echomq import EchoMQ, Job, JobStream

mq = EchoMQ("valkey://localhost")


@mq.job
async def answer(question: str) -> AsyncIterator[str]:
    yield question


@mq.job(process=True)
def count(end: int) -> Generator[int]:
    yield from range(end)


@mq.remote("elsewhere")
def elsewhere(question: str) -> Iterator[bytes]:
    raise NotImplementedError(question)


async def uses(job_id: str) -> None:
    job = await answer.aenqueue("Why?")
    assert_type(job, Job[list[str]])
    assert_type(await answer("Why?"), list[str])
    assert_type(count(3), list[int])
    async for word in job.stream(timeout=5):
        assert_type(word, str)
    for number in count.handle(job_id).stream():
        assert_type(number, int)
    assert_type(elsewhere.enqueue("Why?").stream(), JobStream[bytes])
    assert_type(mq.handle(job_id).stream(), JobStream[object])
    assert_type(job.stream().sse(None), AsyncGenerator[bytes])
    assert_type(job.stream().sse_blocking("1-2"), Generator[bytes])
