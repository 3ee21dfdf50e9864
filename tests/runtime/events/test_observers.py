"""Every step of a job's life can be observed in one place, and an observer can do no harm."""

from __future__ import annotations

import asyncio

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.backoff import Fixed
from echomq.protocol.replies import Admission, Claimed, Idle
from echomq.protocol.verbs import admin, repeat
from echomq.runtime import Bury, Later, current_token, hub
from echomq.runtime.events.observers import (
    Added,
    Cancelled,
    Completed,
    Dead,
    Delayed,
    Failed,
    LimitHit,
    Retried,
    Stalled,
    Started,
    Step,
    Telemetry,
    WorkerStarted,
    WorkerStopped,
)
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


async def test_observer_receives_every_job_lifecycle_step_in_order(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    steps: list[Step] = []

    async def handler(job: Claimed) -> object:
        if job.attempts == 1:
            return Later(1)
        if job.failures == 0:
            raise ValueError("no")
        return None

    watch = Telemetry(steps.append)
    async with scene.consuming(handler, beat_ms=MINUTE, retry_delay=Fixed(1), watch=watch) as consumer:
        await until(lambda: consumer.tally.completed == 1)
        name = consumer._identity.name
    q = scene.queue
    assert isinstance(steps[4], Failed)
    error = steps[4].error
    assert error.startswith("ValueError: no")
    assert steps == [
        WorkerStarted(q, name),
        Started(q, job_id, 1),
        Delayed(q, job_id, 1),
        Started(q, job_id, 1),
        Failed(q, job_id, 1, error),
        Retried(q, job_id, 1, error),
        Started(q, job_id, 2),
        Completed(q, job_id, 2),
        WorkerStopped(q, name),
    ]


async def test_observer_receives_an_added_step_when_the_consumer_fires_a_schedule(scene: ConsumerScene) -> None:
    steps: list[Step] = []
    async with aconnect(scene.server.url) as conn:
        now_ms = scene.raw.now_ms()
        await conn.run(repeat.register(scene.queue, "r", every_ms=MINUTE, template=b"t", first_run_ms=now_ms))
        async with scene.consuming(beat_ms=MINUTE, watch=Telemetry(steps.append)) as consumer:
            await until(lambda: consumer.tally.completed == 1)
    (job,) = scene.seen
    assert [step for step in steps if isinstance(step, Added)] == [Added(scene.queue, job.id, Admission.ADMITTED)]


async def test_observer_distinguishes_buried_failed_and_cancelled_jobs(scene: ConsumerScene) -> None:
    steps: list[Step] = []

    async def handler(job: Claimed) -> object:
        scene.seen.append(job)
        if job.payload == b"bury":
            return Bury("no use")
        if job.payload == b"fail":
            raise ValueError
        await until(current_token().check)
        current_token().raise_if_cancelled()
        return None

    ids = [scene.enqueue(payload)[0] for payload in ("bury", "fail", "cancel")]
    watch = Telemetry(steps.append)
    async with scene.consuming(handler, concurrency=3, max_attempts=1, beat_ms=MINUTE, watch=watch) as consumer:
        await until(lambda: len(scene.seen) == 3)
        async with aconnect(scene.server.url) as conn:
            await conn.run(admin.cancel_job(scene.queue, ids[2]))
        await until(lambda: consumer.tally.buried == 3)
    ends = {step.job: step for step in steps if isinstance(step, Dead | Cancelled)}
    assert ends[ids[0]] == Dead(scene.queue, ids[0], "no use")
    assert isinstance(ends[ids[1]], Dead)
    assert ends[ids[2]] == Cancelled(scene.queue, ids[2], "cancelled")
    assert [step.job for step in steps if isinstance(step, Failed)] == [ids[1]]


async def test_expired_leases_are_reported_as_stalled(scene: ConsumerScene) -> None:
    steps: list[Step] = []
    ids = scene.enqueue(count=2)
    for job_id, stalled in zip(ids, ("0", "1"), strict=True):
        scene.raw.execute("ZREM", scene.key("pending"), job_id)
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "state", "active", "stalled", stalled, "attempts", "1")
        scene.raw.execute("ZADD", scene.key("active"), "1", job_id)
    async with scene.consuming(beat_ms=MINUTE, max_stalled=2, watch=Telemetry(steps.append)) as consumer:
        await until(lambda: consumer.tally.completed == 1)
    reported = [step for step in steps if isinstance(step, Stalled | Dead)]
    assert reported == [
        Stalled(scene.queue, ids[0], dead=False),
        Stalled(scene.queue, ids[1], dead=True),
        Dead(scene.queue, ids[1], "stalled"),
    ]


async def test_reaching_the_concurrency_limit_reports_limit_hit(scene: ConsumerScene) -> None:
    steps: list[Step] = []
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        await go.wait()

    async with aconnect(scene.server.url) as conn:
        await conn.run(admin.set_ceiling(scene.queue, 1))
    scene.enqueue(count=2)
    async with scene.consuming(handler, concurrency=2, beat_ms=MINUTE, watch=Telemetry(steps.append)) as consumer:
        await until(lambda: LimitHit(scene.queue, Idle.CEILING) in steps)
        go.set()
        await until(lambda: consumer.tally.completed == 2)


async def test_observer_exception_is_logged_once_and_does_not_affect_jobs(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    def faulty(step: Step) -> None:
        raise RuntimeError("observer")

    steps: list[Step] = []
    watch = Telemetry(faulty, steps.append)
    scene.enqueue(count=5)
    async with scene.consuming(beat_ms=MINUTE, watch=watch) as consumer:
        await until(lambda: consumer.tally.completed == 5)
    assert sum(isinstance(step, Completed) for step in steps) == 5
    assert sum("observer" in record.getMessage() for record in caplog.records) == 1


async def test_consumer_reports_to_the_global_hub_by_default(scene: ConsumerScene) -> None:
    steps: list[Step] = []
    end = hub.observe(steps.append)
    try:
        scene.enqueue()
        async with scene.consuming(beat_ms=MINUTE) as consumer:
            await until(lambda: consumer.tally.completed == 1)
    finally:
        end()
    assert sum(isinstance(step, Completed) for step in steps) == 1
    assert hub.observers == ()


def test_observe_rejects_a_non_callable() -> None:
    with pytest.raises(InvalidInputError):
        Telemetry().observe("me")  # type: ignore[arg-type]  (the mistake that is refused)
