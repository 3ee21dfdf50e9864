"""A finished job leaves no reference cycles, so a worker stays small without the garbage collector."""

from __future__ import annotations

import asyncio
import gc
import threading
import traceback
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

from echomq import Depends, EchoMQ, JobContext, Middleware, Retry, Worker, current_job
from echomq.helpers.exception_groups import with_causes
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


class Device:
    """Like a GPU, it has room for only so many tensors."""

    class Tensor: ...

    def __init__(self, room: int) -> None:
        self.room, self.held = room, weakref.WeakSet[Device.Tensor]()

    def compute(self, size: int) -> None:
        tensors = []
        for _ in range(size):
            if len(self.held) >= self.room:
                raise MemoryError("the device is full")
            tensors.append(Device.Tensor())
            self.held.add(tensors[-1])


def closing() -> Iterator[None]:
    yield


async def closing_async() -> Any:
    yield


def forgiving() -> Iterator[None]:
    with suppress(MemoryError):
        yield


async def rolling_back() -> Any:
    try:
        yield
    finally:
        raise OSError("no rollback")


def has_tensors(error: BaseException) -> bool:
    frames = [frame for each in with_causes(error) for frame, _ in traceback.walk_tb(each.__traceback__)]
    return any("tensors" in frame.f_locals for frame in frames)


@pytest.mark.usefixtures("left")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("factory", [given, closing, closing_async, forgiving, rolling_back])
def test_failed_job_with_a_dependency_frees_its_variables_after_the_hooks(mq: EchoMQ, factory, is_async: bool) -> None:
    device, seen = Device(3), []

    @mq.middleware
    class Report:
        def error(self, job: JobContext, error: BaseException) -> None:
            seen.append(has_tensors(error))

    def work(size: int, db: object = Depends(factory)) -> None:
        device.compute(size)

    async def awaited(size: int, db: object = Depends(factory)) -> None:
        device.compute(size)

    job = mq.job(name="work", max_attempts=1)(awaited if is_async else work).enqueue(4)
    burst(mq)
    assert "the device is full" in job.info().error
    assert (seen, len(device.held)) == ([True], 0)


@pytest.mark.usefixtures("left")
@pytest.mark.parametrize("kind", ["in a step", "in a middleware that fails too"])
def test_other_failed_job_frees_its_variables(mq: EchoMQ, kind: str) -> None:
    device = Device(3)

    class Failing:
        async def aaround(self, job: JobContext) -> Any:
            with suppress(MemoryError):
                yield
            raise OSError

    if kind == "in a step":
        mq.job(name="work")(lambda: current_job().step("compute", device.compute, 4)).enqueue()
    else:
        mq.middleware(Failing)
        mq.job(name="work")(lambda: device.compute(4)).enqueue()
    burst(mq)
    assert (mq.inspect.jobs(state="retrying").count(), len(device.held)) == (1, 0)


@pytest.mark.parametrize("is_eager", [False, True])
def test_error_that_a_test_gets_keeps_its_variables_for_the_debugger(server, is_eager: bool) -> None:
    mq = EchoMQ(max_attempts=1)
    work = mq.job(name="work")(lambda db=Depends(closing): Device(3).compute(4))
    with mq.eager(raise_errors=True) if is_eager else mq.testing(server.url), pytest.raises(MemoryError) as failure:
        work.enqueue() and mq.drain_blocking(raise_errors=True)
    assert has_tensors(failure.value)


@pytest.mark.usefixtures("left")
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("way", ["raised", "as a cause", "in a group", "returned", "with Retry"])
def test_failed_call_of_a_batch_frees_its_variables_after_the_hooks_and_before_the_next_call(
    mq: EchoMQ, monkeypatch, way: str, is_async: bool
) -> None:
    monkeypatch.setattr("echomq.worker.execution.batch_halving._REPORT_S", 3_600)
    device, seen = Device(3), []

    @mq.middleware
    class Report:
        def error(self, job: JobContext, error: BaseException) -> None:
            seen.append(has_tensors(error))

    def work(sizes: list[int]) -> list[MemoryError] | None:
        try:
            return device.compute(sum(sizes))
        except MemoryError as error:
            if way == "raised":
                raise
            if way == "returned":
                return [error] * len(sizes)
            causes = [error]
        if way == "in a group":
            raise ExceptionGroup("failed", causes)
        raise (Retry() if way == "with Retry" else ValueError()) from causes[0]

    async def awaited(sizes: list[int]) -> list[MemoryError] | None:
        return work(sizes)

    batch = mq.batch(name="work", queue=mq.default_queue, size=6, max_attempts=1)(awaited if is_async else work)
    sent = mq.enqueue_many(batch.s(size) for size in (4, 1, 1, 2, 1, 1, 3))
    burst(mq)
    dead = 6 if way in ("returned", "with Retry") else 1
    assert [job.state() for job in sent] == ["dead"] * dead + ["completed"] * (7 - dead)
    assert (seen, len(device.held)) == ([True] * dead, 0)


@pytest.mark.usefixtures("left")
def test_error_hook_that_hangs_does_not_stop_a_batch_function(mq: EchoMQ, monkeypatch) -> None:
    monkeypatch.setattr("echomq.worker.execution.batch_halving._REPORT_S", 0.01)
    device, is_called, seen = Device(3), threading.Event(), []

    @mq.middleware
    class Slow:
        def error(self, job: JobContext, error: BaseException) -> None:
            seen.append(is_called.wait(40) and len(device.held))

    @mq.batch(queue=mq.default_queue, size=2, max_attempts=1)
    def work(sizes: list[int]) -> None:
        device.compute(sum(sizes))
        is_called.set()

    mq.enqueue_many([work.s(4), work.s(0)])
    burst(mq)
    assert (seen, len(device.held)) == ([3], 0)
