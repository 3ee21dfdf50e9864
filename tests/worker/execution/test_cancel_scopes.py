"""Cancel scopes and task groups in middleware, generators and jobs leave a job its real outcome."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest

from echomq import JobFailed, current_job
from support.apps import burst
from support.consumer_scene import until
from support.task_groups import anyio_background, asyncio_background, catch_a_group


async def reader():
    await asyncio.sleep(0)
    raise ConnectionError("refused")


@asynccontextmanager
async def entered(scope):
    with scope:
        yield


SCOPES = {
    "fail_after": (lambda: entered(anyio.fail_after(0)), "TimeoutError"),
    "move_on_after": (lambda: entered(anyio.move_on_after(0)), "CancelledError"),
    "asyncio.timeout": (lambda: asyncio.timeout(0), "TimeoutError"),
    "anyio's task group": (lambda: anyio_background(reader), "ConnectionError: refused"),
    "asyncio's task group": (lambda: asyncio_background(reader), "ConnectionError: refused"),
}


@pytest.mark.parametrize("host", ["drain", "eager"])
@pytest.mark.parametrize("scope", SCOPES)
async def test_cancel_scope_in_middleware_fails_the_job_and_outer_hooks_run(mq, server, scope, host):
    (make_scope, expected), heard = SCOPES[scope], []

    async def inner_hook(job, error):
        await asyncio.sleep(0)

    mq.middleware(SimpleNamespace(error=lambda job, error: heard.append(job.will_retry(error))))
    mq.middleware(SimpleNamespace(aaround=lambda job: make_scope(), error=inner_hook))

    @mq.job(max_attempts=2, backoff=0)
    async def slow():
        await asyncio.Event().wait()

    async def run():
        await slow.aenqueue()
        await mq.drain(retries=True, raise_errors=True, timeout=None)

    async with mq.eager(raise_errors=True) if host == "eager" else mq.testing(server.url):
        with pytest.raises(JobFailed, match=expected):
            await run()
    assert heard == [True, False]


@pytest.mark.parametrize("host", ["drain", "eager"])
async def test_timeout_after_a_caught_group_is_a_timeout_error(mq, server, may_time_out, host):
    @mq.job(timeout=0.01, max_attempts=1)
    async def slow():
        await catch_a_group()
        may_time_out.set()
        await asyncio.Event().wait()

    async with mq.eager() if host == "eager" else mq.testing(server.url):
        job = await slow.aenqueue()
        await mq.drain(raise_errors=False, timeout=None)
        assert (await job.ainfo()).cause == "TimeoutError: not done after 10 ms"


def test_failure_after_a_caught_group_waits_for_the_open_steps(mq):
    events, tasks = [], []

    async def charge():
        events.append("began")
        await until(lambda: "raised" in events)

    @mq.job(max_attempts=1)
    async def order():
        await catch_a_group()
        tasks.append(asyncio.create_task(current_job().astep("charge", charge)))
        await until(lambda: events)
        events.append("raised")
        raise KeyError

    order.enqueue()
    burst(mq)
    assert not tasks[0].cancelled()


def test_worker_waits_for_the_shutdown_of_a_lifespan_that_caught_a_group(mq):
    flushed = []

    @mq.lifespan
    async def buffer():
        await catch_a_group()
        yield
        for _ in range(100):
            await asyncio.to_thread(flushed.append, True)

    mq.job(name="work")(lambda: None)
    burst(mq)
    assert len(flushed) == 100


@pytest.mark.parametrize("background", [asyncio_background, anyio_background])
def test_closing_a_generator_inside_a_task_group_adds_nothing_to_its_error(mq, background):
    async def fails_when_cancelled():
        try:
            await asyncio.Event().wait()
        finally:
            raise ConnectionError("refused")

    @mq.job(retry_on=ConnectionError, max_attempts=2, backoff=0)
    async def stream(producer_fails: bool):
        async with background(fails_when_cancelled if producer_fails else asyncio.Event().wait):
            await asyncio.sleep(0)
            yield float("nan")

    discarded, failed = stream.enqueue(False), stream.enqueue(True)
    burst(mq)
    assert discarded.info().error.startswith("discarded: item 1")
    assert (failed.info().cause, failed.info().failures) == ("ConnectionError: refused", 2)
    assert "GeneratorExit" not in failed.info().error
