"""An `async def` under an ordinary decorator. Its usual outcomes are in `tests/app/ways/test_running.py`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from echomq import State, current_job
from echomq.worker.execution import timeouts
from support.apps import state_is
from support.consumer_scene import until
from support.servers import wait_until
from support.ways_to_run import decorated


@pytest.fixture(autouse=True, params=["no middleware", "middleware"])
def middleware(request, mq):
    if request.param == "middleware":
        mq.middleware(SimpleNamespace(before=lambda job: None))


async def test_the_coroutine_does_not_start_if_the_job_was_cancelled_in_its_decorator(mq, working):
    events = []

    async def fetch():
        events.append("coroutine")

    @mq.job(name="fetch")
    def wrapper():
        events.append("decorator")
        wait_until(lambda: current_job().cancelled)
        return fetch()

    job = await wrapper.aenqueue()
    async with working():
        await until(lambda: events)
        await job.acancel()
        await state_is(job, State.DEAD)
    assert (events, (await job.ainfo()).error) == (["decorator"], "cancelled")


async def test_an_extended_timeout_cancels_the_step_that_is_running(mq, working, may_time_out, monkeypatch):
    monkeypatch.setattr(timeouts, "UNWIND_S", 60)

    async def download():
        current_job().extend(0.02)
        may_time_out.set()
        await asyncio.Event().wait()

    @mq.job(name="fetch", timeout=0.01, max_attempts=1)
    @decorated
    async def fetch():
        await current_job().astep("download", download)

    job = await fetch.aenqueue()
    async with working():
        await state_is(job, State.DEAD)
    (attempt,) = (await job.ainfo()).failed_attempts
    assert (attempt.error, attempt.step) == ("TimeoutError: not done after 30 ms", "download")


async def test_a_coroutine_that_ignores_its_cancellation_still_times_out(mq, working, may_time_out, monkeypatch):
    monkeypatch.setattr(timeouts, "UNWIND_S", 0.01)
    over = asyncio.Event()

    @mq.job(name="fetch", timeout=0.01, max_attempts=1)
    @decorated
    async def fetch():
        may_time_out.set()
        with suppress(asyncio.CancelledError):
            await over.wait()
        await over.wait()

    job = await fetch.aenqueue()
    async with working():
        await state_is(job, State.DEAD)
        over.set()
    assert (await job.ainfo()).error.startswith("TimeoutError: not done after 10 ms; its ")
