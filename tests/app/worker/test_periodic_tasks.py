"""What an integration has each worker do before its first claim, and then every few seconds."""

from __future__ import annotations

import threading

import pytest

from echomq import EchoMQ
from echomq.app.app import periodic_tasks_of
from echomq.app.worker import periodic_tasks
from support.apps import burst
from support.consumer_scene import until


@pytest.fixture(autouse=True)
def _often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periodic_tasks, "INTERVAL_S", 0.001)


def test_a_burst_waits_for_the_first_call_and_a_drain_makes_none(mq: EchoMQ) -> None:
    job, sent = mq.job(name="job")(lambda: "ran"), []
    periodic_tasks_of(mq).append(lambda: sent or sent.append(job.enqueue()))
    with mq.testing():
        mq.drain_blocking()
    assert sent == []
    burst(mq)
    assert sent[0].get(0) == "ran"


async def test_one_that_hangs_holds_up_neither_jobs_nor_the_others_nor_the_stop(mq: EchoMQ, working) -> None:
    job, released, calls = mq.job(name="job")(lambda: "ran"), threading.Event(), []

    async def count() -> None:
        calls.append(None)

    periodic_tasks_of(mq).extend([released.wait, count])
    try:
        async with working():
            assert await (await job.aenqueue()).result(40) == "ran"
            await until(lambda: len(calls) > 2)
    finally:
        released.set()
