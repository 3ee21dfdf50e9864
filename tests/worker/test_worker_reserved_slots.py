"""Long jobs leave a slot for each other queue; quick jobs of one queue use all but one."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from echomq import EchoMQ, Worker, metrics
from echomq.runtime.consumer import reserved_slots
from echomq.worker.concurrency.auto_concurrency import AutoConcurrency
from support.consumer_scene import until
from support.servers import Server


@pytest.fixture(autouse=True)
def no_run_is_long_by_accident(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reserved_slots, "LONG_S", 60.0)


class Studio:
    """An app with two job names, whose runs last until `go` is set if they are told to wait."""

    def __init__(self, server: Server, queues: int, **options: Any) -> None:
        self.mq = EchoMQ(server.url, default_queue="q0", queues=[f"q{n}" for n in range(queues)])
        self.running = Counter[str]()
        self.go = asyncio.Event()

        async def work(queue: str, wait: bool) -> None:
            self.running[queue] += 1
            if wait:
                await self.go.wait()
            self.running[queue] -= 1

        self.jobs = {name: self.mq.job(name=name)(work) for name in ("film", "mail")}
        self.worker = Worker(self.mq, **options)

    async def send(self, name: str, queue: str, count: int = 1, *, wait: bool = True) -> None:
        await asyncio.gather(*(self.jobs[name].options(queue=queue).aenqueue(queue, wait) for _ in range(count)))

    async def completed(self, count: int) -> None:
        await until(lambda: sum(each.tally.completed for each in self.worker.consumers) == count)

    async def settles_at(self, **running: int) -> None:
        await until(lambda: self.running >= Counter(running))
        for consumer in self.worker.consumers[: len(running)]:
            await consumer.beat()
        assert +self.running == running

    @asynccontextmanager
    async def serving(self) -> AsyncGenerator[Studio]:
        task = asyncio.ensure_future(self.worker.serve())
        try:
            yield self
        finally:
            self.go.set()
            self.worker.stop()
            await task
            await self.mq.aclose()


@pytest.mark.table
@pytest.mark.parametrize(("slots", "queues", "films"), [(2, 2, 1), (10, 3, 8), (10, 12, 5), (20, 2, 19)])
async def test_short_jobs_run_in_a_reserved_slot_during_a_backlog_of_long_jobs(
    server: Server, slots: int, queues: int, films: int
) -> None:
    async with Studio(server, queues, concurrency=slots).serving() as studio:
        await studio.send("film", "q0", 25)
        await studio.settles_at(q0=films)
        await studio.send("mail", "q1", 5, wait=False)
        await studio.completed(5)
        assert studio.worker.consumers[0].tally.claimed == films
        studio.go.set()
        await studio.completed(30)


async def test_two_queues_of_long_jobs_leave_a_slot_for_the_third_queue(server: Server) -> None:
    async with Studio(server, 3, concurrency=6).serving() as studio:
        await studio.send("film", "q0", 8)
        await studio.settles_at(q0=4)
        await studio.send("film", "q1", 8)
        await studio.settles_at(q0=4, q1=1)
        await studio.send("mail", "q2", wait=False)
        await studio.completed(1)


@pytest.mark.parametrize(
    ("name", "slots", "queues", "running"), [("mail", 4, 3, 3), ("film", 4, 3, 2), ("mail", 3, 2, 3), ("mail", 4, 1, 4)]
)
async def test_job_names_known_to_be_short_leave_one_of_four_or_more_slots_to_other_queues(
    server: Server, name: str, slots: int, queues: int, running: int
) -> None:
    async with Studio(server, queues, concurrency=slots).serving() as studio:
        await studio.send("mail", "q0", wait=False)
        await studio.completed(1)
        await studio.send(name, "q0", 8)
        await studio.settles_at(q0=running)
        await until(lambda: studio.worker.consumers[0].in_hand == running)
        assert (await studio.mq.arun(metrics.counts("q0"))).pending == 8 - running
        studio.go.set()
        await studio.completed(9)
    assert not studio.worker.consumers[0].released_at_stop


async def test_queue_whose_short_jobs_start_to_hang_does_not_stop_another(server: Server) -> None:
    async with Studio(server, 2).serving() as studio:
        await studio.send("mail", "q0", 200, wait=False)
        await studio.completed(200)
        await studio.send("mail", "q0", 20)
        await studio.settles_at(q0=9)
        await studio.send("mail", "q1", 5, wait=False)
        await studio.completed(205)


@pytest.mark.parametrize(
    ("queues", "concurrency", "old", "running"),
    [
        (1, 4, {"q0": 3}, 1),
        (1, 4, {"removed": 1, "q0": 1}, 2),
        (2, 4, {"q1": 2}, 2),
        (3, 6, {"q0": 3}, 1),
        (1, "auto:50", {"q0": 20}, 10),
        (1, "auto:25", {"q0": 20}, 5),
    ],
)
async def test_jobs_of_a_replaced_worker_use_slots_as_long_jobs_until_they_end(
    server: Server, queues: int, concurrency: int | str, old: dict[str, int], running: int, monkeypatch
) -> None:
    monkeypatch.setattr(AutoConcurrency, "review", lambda *_: None)
    studio = Studio(server, queues, concurrency=concurrency)
    studio.worker.internal_old_jobs.update(old)
    await studio.send("film", "q0", 30)
    async with studio.serving():
        await studio.settles_at(q0=running)
        await asyncio.to_thread(studio.worker.internal_old_jobs.update, {})
        await studio.settles_at(q0=concurrency - (queues - 1) if isinstance(concurrency, int) else 10)


async def test_short_job_name_is_treated_as_long_after_one_long_run(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = reserved_slots.monotonic
    async with Studio(server, 3, concurrency=4).serving() as studio:
        await studio.send("mail", "q0", wait=False)
        await studio.completed(1)
        await studio.send("mail", "q0")
        await studio.settles_at(q0=1)
        monkeypatch.setattr(reserved_slots, "monotonic", lambda: now() + 61)
        await studio.send("mail", "q0", 8)
        await studio.settles_at(q0=2)


async def test_strict_order_reserves_no_slots(server: Server) -> None:
    studio = Studio(server, 2)
    studio.worker = Worker(studio.mq, queues=["q0", "q1"], order="strict", concurrency=4)
    async with studio.serving():
        await studio.send("film", "q0", 8)
        await studio.settles_at(q0=4)


async def test_single_slot_is_not_reserved_and_sharing_is_logged(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "echomq.worker")
    async with Studio(server, 2, concurrency=1).serving() as studio:
        await studio.send("film", "q0", 2)
        await studio.settles_at(q0=1)
    assert "2 queues share one slot" in caplog.text
