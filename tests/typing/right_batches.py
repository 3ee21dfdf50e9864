"""Uses of batch functions that a type checker must accept: see `right.py`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, assert_type

from echomq import BatchJob, Bound, Depends, EchoMQ, Job, JobContext, JobFunction, current_jobs

mq = EchoMQ("valkey://localhost")


@mq.batch(queue="ml", size=64, wait=0.05, timeout=30)
def embed(texts: list[str], language: str, pid: int = Depends(int)) -> list[list[float]]:
    assert_type(current_jobs(), Sequence[JobContext])
    return [[pid] for _ in [*texts, language]]


@mq.batch(queue="ml", size=8, calls=2)
async def parse(texts: list[str]) -> list[int | ValueError]:
    return [ValueError(each) for each in texts]


@mq.batch(queue="ml", size=8)
def find(names: list[str]) -> list[str | Exception]:
    return list(names)


@mq.batch(queue="rows", size=500)
def store(rows: Sequence[int]) -> None: ...


@mq.batch(queue="rows", size=500)
async def astore(rows: list[int]) -> None: ...


async def uses() -> None:
    assert_type(embed.enqueue("one text", "en").get(), list[float])
    assert_type(embed.options(lane="acme").after(5).s("one text", language="en"), Bound[list[float]])
    assert_type(await (await parse.aenqueue("17")).result(), int)
    assert_type(find.enqueue("ada").get(), str)
    assert_type(store.enqueue(1), Job[None])
    assert_type(astore.enqueue(1), Job[None])
    embed(["one", "two"], "en")
    jobs: list[JobFunction[..., Any]] = [embed, parse]
    typed: BatchJob[int, ..., None] = store
    print(jobs, typed)
