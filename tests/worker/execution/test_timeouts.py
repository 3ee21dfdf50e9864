"""A coroutine that outlasts its timeout or cancellation is settled without waiting for it."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from echomq import EchoMQ, State, current_job
from support.apps import Rows, state_is
from support.consumer_scene import until


async def test_coroutines_that_ignore_cancellation_are_settled_and_free_their_slots(
    mq: EchoMQ, working, dead_rows: Rows, caplog: pytest.LogCaptureFixture
) -> None:
    running: set[str] = set()

    async def lingers() -> None:
        job = current_job()
        running.add(job.name)
        job.extend(timedelta(milliseconds=50))
        try:
            await asyncio.Event().wait()
        finally:
            try:
                await asyncio.Event().wait()
            finally:
                running.remove(job.name)

    def wrapper() -> object:
        return lingers()

    brief = timedelta(milliseconds=100)
    timed = await mq.job(name="timed", timeout=brief, max_attempts=1)(lingers).aenqueue()
    cancelled = await mq.job(name="cancelled")(lingers).aenqueue()
    wrapped = await mq.job(name="wrapped")(wrapper).aenqueue()
    behind = await mq.job(name="behind")(lambda: 7).aenqueue()
    async with working(concurrency=3):
        await until(lambda: len(running) == 3, "all places are taken")
        await cancelled.acancel("enough")
        await wrapped.acancel("enough")
        for job in (timed, cancelled, wrapped):
            await state_is(job, State.DEAD)
        assert await behind.result(timedelta(seconds=40)) == 7
        assert len(running) == 3
    assert not running, "the worker cancels them again as it ends"
    assert f"{timed.id} timed attempt 1 dead" in caplog.text
    assert f"job {timed.id} is still running 1 s after its timeout" in caplog.text
    assert f"job {cancelled.id} is still running 1 s after its cancellation" in caplog.text
    assert "not done after 150 ms; its coroutine" in str(await asyncio.to_thread(dead_rows))
