"""Concurrency is per worker, not per queue, and cancelling interrupts a coroutine. Both are visible to clients."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, Worker, admin, metrics
from echomq.events import events
from echomq.protocol.replies import State
from echomq.protocol.verbs import workers
from echomq.runtime.consumer import reserved_slots
from support.consumer_scene import Lockstep
from support.servers import Server

QUEUES = 3


async def test_queues_share_concurrency_and_a_backlog_starves_no_other_queue(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reserved_slots, "LONG_S", 3_600.0)  # jobs that count as long would leave a slot free
    mq = EchoMQ(server.url, default_queue=queue)
    running = most = 0
    lockstep, all_served = Lockstep(), asyncio.Event()
    order = lockstep.order

    def job_of(number: int):
        @mq.job(name=f"job{number}", queue=f"{queue}-{number}")
        async def work() -> None:
            nonlocal running, most
            running += 1
            most = max(most, running)
            await lockstep.job(number)
            running -= 1

        return work

    jobs = [job_of(number) for number in range(QUEUES)]
    for number, job in enumerate(jobs):
        for _ in range(100 if number == 0 else 5):
            await job.aenqueue()
    worker = Worker(mq, concurrency=3, burst=True)
    worker.tell = lambda word: all_served.set()
    serving = asyncio.ensure_future(worker.serve())
    await all_served.wait()
    await lockstep.run(80, slots=3)
    await serving
    assert most == 3
    assert len(order) == 110
    for number in range(1, QUEUES):
        last = max(place for place, which in enumerate(order) if which == number)
        assert last < 80, f"queue {number} waited for the backlog of another"
    await mq.aclose()


async def test_cancelled_coroutine_ends_dead_and_publishes_cancelled_events(server: Server, queue: str) -> None:
    mq = EchoMQ(server.url, default_queue=queue)
    started = asyncio.Event()

    @mq.job(name="long")
    async def long() -> None:
        started.set()
        await asyncio.Event().wait()

    job = await long.aenqueue()
    async with events(await mq.aconnection(), queue) as heard:
        worker = Worker(mq, events=True)
        serving = asyncio.ensure_future(worker.serve())
        await started.wait()
        assert await mq.arun(admin.cancel_job(queue, job.id, reason="enough")) is admin.Cancellation.REQUESTED
        found = []
        while not found or found[-1].more.get("state") != "dead":
            event = await heard.get()
            assert event is not None
            found.append(event)
        assert [event.event for event in found] == ["active", "cancelled", "cancelled"]
        assert found[-1].error == "cancelled: enough"
        assert await mq.arun(metrics.state(queue, job.id)) is State.DEAD
        while not (registered := await mq.arun(workers.seen(queue))):
            await asyncio.sleep(0.005)
        (seen,) = registered
        assert seen.silent_ms < 60_000
        worker.stop()
        await serving
    assert await mq.arun(workers.seen(queue)) == ()
    await mq.aclose()
