"""A finished job leaves no reference cycles, so a worker stays small without the garbage collector."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest

from echomq import Depends, EchoMQ, JobContext, Middleware, Worker, current_job
from echomq.runtime.active_jobs import ActiveJob
from support.apps import burst

LIMIT = timedelta(minutes=5)


JOBS = 50


@pytest.fixture
def left() -> Iterator[Callable[[], int]]:
    """Count the per-job objects created since the test began and still alive, with the garbage collector off."""

    def count() -> int:
        return sum(isinstance(each, ActiveJob | JobContext) for each in gc.get_objects())

    gc.collect()
    gc.disable()
    before = count()
    yield lambda: count() - before
    gc.enable()


def given() -> int:
    return 1


async def at_once() -> None:
    pass


async def that_waits() -> None:
    await asyncio.sleep(0.001)


async def that_asks() -> None:
    current_job().state["asked"] = True
    await asyncio.create_task(deep())


async def deep() -> None:
    await asyncio.sleep(0)
    assert current_job().state["asked"]


async def that_fails() -> None:
    await asyncio.sleep(0)
    raise ValueError("on purpose")


async def that_depends(one: int = Depends(given)) -> None:
    assert one == 1


def plain() -> None:
    assert current_job().attempt == 1


async def that_sleeps() -> None:
    await current_job().astep("step", at_once)
    await current_job().asleep("nap", 60)


def that_names_twice() -> None:
    for _ in range(2):
        current_job().step("step", int)


@pytest.mark.table
@pytest.mark.parametrize("limit", [None, LIMIT], ids=["no limit", "limit"])
@pytest.mark.parametrize(
    "function", [at_once, that_waits, that_asks, that_fails, that_depends, plain, that_sleeps, that_names_twice]
)
def test_finished_jobs_are_freed_without_the_garbage_collector(
    mq: EchoMQ, left: Callable[[], int], function: Any, limit: timedelta | None
) -> None:
    job = mq.job(name="work", timeout=limit, max_attempts=1)(function)
    mq.enqueue_many([job.s() for _ in range(JOBS)])
    burst(mq)
    assert left() < JOBS / 2  # a worker itself is garbage, and remembers its last ones


@pytest.mark.repeated
async def test_timeout_timer_does_not_keep_a_finished_sync_job_alive(mq: EchoMQ, left: Callable[[], int]) -> None:
    job = mq.job(name="work", timeout=LIMIT)(plain)
    await mq.aenqueue_many([job.s() for _ in range(400)])
    await Worker(mq, burst=True).serve()
    assert left() < 200  # the loop goes on, and forgets the timers that were cancelled by the hundred
    await mq.aclose()


def test_finished_jobs_are_freed_when_middleware_is_installed(mq: EchoMQ, left: Callable[[], int]) -> None:
    seen = list[str]()

    @mq.middleware
    class Seeing(Middleware):
        def before(self, job: JobContext) -> None:
            seen.append(job.id)

    @mq.job(name="work")
    async def work() -> None:
        pass

    mq.enqueue_many([work.s() for _ in range(JOBS)])
    burst(mq)
    assert len(seen) == JOBS
    assert left() < JOBS / 2
