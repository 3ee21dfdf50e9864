"""Queues share a worker's concurrency equally, by weight or in strict order."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, Worker
from echomq.errors import UndeclaredQueueWarning
from echomq.runtime.consumer import reserved_slots
from support.consumer_scene import Lockstep, until


def queues_of(mq: EchoMQ, queue: str, note: Callable[[str], Awaitable[None]], names: str, count: int) -> None:
    """Jobs in queues of these names; each notes its queue."""
    for name in names:
        # A coroutine: it begins on the loop, in the order of the claims; a thread may be late.
        async def work(name: str = name) -> None:
            await note(name)

        job = mq.job(name=name, queue=f"{queue}-{name}")(work)
        mq.enqueue_many(job.s() for _ in range(count))


def burst_in_lockstep(mq: EchoMQ, steps: Lockstep, jobs: int, concurrency: int, **options: Any) -> None:
    async def main() -> None:
        worker = Worker(mq, burst=True, concurrency=concurrency, **options)
        told: list[str] = []
        worker.tell = told.append
        serving = asyncio.ensure_future(worker.serve())
        await until(lambda: "serving" in told, "every queue is served")
        await steps.run(jobs, concurrency)
        await serving

    asyncio.run(main())


@pytest.fixture(autouse=True)
def no_job_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reserved_slots, "LONG_S", 3_600.0)


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 4])
def test_queues_share_slots_in_proportion_to_their_weights(mq: EchoMQ, queue: str, concurrency: int) -> None:
    steps = Lockstep()
    queues_of(mq, queue, steps.job, "ab", 200)
    burst_in_lockstep(mq, steps, 140, concurrency, queues={f"{queue}-a": 3, f"{queue}-b": 1})
    assert len(steps.order) == 400
    assert 89 <= steps.order[20:140].count("a") <= 91, "three of four while both have work"


@pytest.mark.table
@pytest.mark.parametrize("names", ["abc", "cab"])
def test_strict_order_empties_earlier_queues_first(mq: EchoMQ, queue: str, names: str) -> None:
    steps = Lockstep()
    queues_of(mq, queue, steps.job, "abc", 20)
    burst_in_lockstep(mq, steps, 50, 2, queues=[f"{queue}-{name}" for name in names], order="strict")
    assert steps.order == [name for name in names for _ in range(20)]


def test_worker_serves_an_undeclared_queue_alongside_a_declared_one_and_logs_it(
    mq: EchoMQ, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    left = "left-behind-by-an-earlier-release"
    work = mq.job(name="work", result_ttl=60)(lambda: 5)
    with pytest.warns(UndeclaredQueueWarning):
        job = work.options(queue=left).enqueue()
    Worker(mq, queues=[queue, left], burst=True).run()
    assert job.get() == 5
    assert f"no job function of this app uses queue {left}" in caplog.text


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"queues": {"mail": 0}}, "the weight of queue 'mail' must be from 1 to 1000, not 0"),
        ({"queues": {"mail": 1_001}}, "the weight of queue 'mail' must be from 1 to 1000, not 1001"),
        ({"queues": {"mail": 1.5}}, "the weight of queue 'mail' must be"),
        ({"queues": {"maill": 3}}, r"uses queue 'maill' \(did you mean 'mail'\?\)"),
        ({"queues": ["mail", "maill"]}, r"did you mean 'mail'\?\); to serve it anyway, add it to EchoMQ"),
        ({"queues": {"mail": 3}, "order": "strict"}, "queue weights cannot be combined with order='strict'"),
        ({"order": "strict"}, "order='strict' needs a list of queues: pass queues="),
        ({"order": "random"}, "order must be 'shares' or 'strict', not 'random'"),
        ({"max_jobs": 0}, "max_jobs must be"),
        ({"max_rss": 0}, "max_rss must be"),
        ({"pool": 0}, "pool must be"),
    ],
)
def test_invalid_queue_weights_order_or_limits_are_refused(options: dict[str, Any], why: str) -> None:
    mq = EchoMQ("valkey://localhost:1")
    mq.job(queue="mail", name="work")(lambda: None)
    with pytest.raises(InvalidInputError, match=why):
        Worker(mq, **options)


@pytest.mark.parametrize("names", ["a", "ab"])
def test_worker_stops_after_exactly_max_jobs_and_records_the_reason(mq: EchoMQ, queue: str, names: str) -> None:
    order: list[str] = []

    async def note(name: str) -> None:
        order.append(name)

    queues_of(mq, queue, note, names, 20)
    worker = Worker(mq, max_jobs=7)
    worker.run()
    assert len(order) == 7
    assert worker.worn == "the worker has reached its max_jobs limit"
    worker.run()
    assert len(order) == 14
