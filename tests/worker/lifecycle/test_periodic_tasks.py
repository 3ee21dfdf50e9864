"""What an integration has each worker do before its first claim, and then every few seconds."""

from __future__ import annotations

import asyncio
import threading

import pytest

from echomq import EchoMQ
from echomq.worker.lifecycle import periodic_tasks
from support.apps import burst
from support.consumer_scene import until


@pytest.fixture(autouse=True)
def _often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periodic_tasks, "INTERVAL_S", 0.001)


def test_burst_worker_runs_periodic_tasks_before_claiming_but_drain_skips_them(mq: EchoMQ) -> None:
    job, sent = mq.job(name="job")(lambda: "ran"), []
    mq.internal_periodic_tasks.append(lambda: sent or sent.append(job.enqueue()))
    with mq.testing():
        mq.drain_blocking()
    assert sent == []
    burst(mq)
    assert sent[0].get(0) == "ran"


async def test_hanging_periodic_task_does_not_block_jobs_other_tasks_or_stop(
    mq: EchoMQ, working, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(periodic_tasks, "CLEANUP_TIMEOUT_S", 0.01)
    job, released, calls = mq.job(name="job")(lambda: "ran"), threading.Event(), []

    async def count() -> None:
        calls.append(None)

    mq.internal_periodic_tasks.extend([released.wait, count])
    try:
        async with working():
            assert await (await job.aenqueue()).result(40) == "ran"
            await until(lambda: len(calls) > 2)
    finally:
        released.set()


async def test_running_periodic_task_finishes_before_the_shutdown_hooks(
    mq: EchoMQ, working, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(periodic_tasks, "CLEANUP_TIMEOUT_S", 40)
    mq.job(name="job")(lambda: None)
    steps = []
    mq.on_shutdown(lambda: steps.append("shutdown"))

    async def slow() -> None:
        steps.append("begun")
        await asyncio.sleep(0.1)  # the work
        steps.append("ended")

    mq.internal_periodic_tasks.append(slow)
    async with working() as worker:
        await until(lambda: worker.consumers)
    assert steps[-2:] == ["ended", "shutdown"]
