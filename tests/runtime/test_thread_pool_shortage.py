"""A system that gives no more threads costs no job, and no job costs the others of its claim."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from echomq.protocol.replies import Claimed
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.handler_runner import Runner
from support.consumer_scene import ConsumerScene, until


@pytest.fixture
def allow(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """`allow(n)`: only so many more threads of consumers can be started, as where the system has no more."""
    left = 0
    start = threading.Thread.start

    def scarce(thread: threading.Thread) -> None:
        nonlocal left
        if thread.name.startswith("echomq ") and thread.name != "echomq leases":
            if left == 0:
                raise RuntimeError("can't start new thread")
            left -= 1
        start(thread)

    def limit(count: int) -> None:
        nonlocal left
        left = count

    monkeypatch.setattr(threading.Thread, "start", scarce)
    return limit


async def test_jobs_share_existing_threads_when_no_more_can_start(
    scene: ConsumerScene, allow: Callable[[int], None]
) -> None:
    allow(2)
    names: set[str] = set()

    def handler(job: Claimed) -> None:
        names.add(threading.current_thread().name)

    scene.enqueue(count=20)
    async with scene.consuming(handler, concurrency=10) as consumer:
        await until(lambda: consumer.tally.completed == 20)
        assert consumer.in_hand == 0
    assert len(names) <= 2


async def test_jobs_are_postponed_until_a_thread_can_start(scene: ConsumerScene, allow: Callable[[int], None]) -> None:
    ids = scene.enqueue(count=5)

    def handler(job: Claimed) -> None:
        assert (job.failures, job.stalled) == (0, 0)

    async with scene.consuming(handler, concurrency=10) as consumer:
        await until(lambda: consumer.tally.snoozed >= 5)
        assert all("failures" not in scene.row(job_id) for job_id in ids)
        allow(1)
        await until(lambda: consumer.tally.completed == 5)


async def test_job_released_while_waiting_for_a_thread_never_runs(
    scene: ConsumerScene, allow: Callable[[int], None]
) -> None:
    allow(1)
    go = threading.Event()
    ran: list[str] = []

    def handler(job: Claimed) -> None:
        ran.append(job.id)
        go.wait()

    scene.enqueue(count=3)
    async with scene.consuming(handler, concurrency=3) as consumer:
        await until(lambda: consumer.in_hand == 3 and ran)
        worker = next(each for each in threading.enumerate() if each.name == f"echomq {scene.queue} 1")
        await consumer.stop(grace_ms=0)
        go.set()
        await until(lambda: not worker.is_alive())
    assert len(ran) == 1
    assert scene.size("pending") == 3


async def test_job_that_fails_to_start_does_not_affect_others_in_its_claim(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    into_thread = Runner._run_in_thread
    ids = scene.enqueue(count=4)
    refused: list[str] = []

    def scarce(runner: Runner, held: ActiveJob, function: Callable[[], object], *more: object) -> None:
        if held.job.id == ids[0] and not refused:
            refused.append(held.job.id)
            raise MemoryError
        into_thread(runner, held, function)

    monkeypatch.setattr(Runner, "_run_in_thread", scarce)
    async with scene.consuming(lambda job: None, concurrency=4) as consumer:
        await until(lambda: consumer.tally.completed == 4)
        assert consumer.tally.snoozed == 1
    assert refused == ids[:1]
