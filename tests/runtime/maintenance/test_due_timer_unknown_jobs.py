"""In a rolling deploy a worker that does not know a job leaves it to one that does."""

from __future__ import annotations

import asyncio

import pytest

from echomq.protocol.backoff import Fixed
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import jobs
from echomq.runtime import Later
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.settlement import Settler, YieldRequest
from echomq.runtime.outcomes import Declined
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000
JOBS = 10


async def test_postponed_unknown_job_is_next_claimed_by_another_worker(scene: ConsumerScene) -> None:
    old: list[str] = []

    async def unknown(job: Claimed) -> Later:
        old.append(job.id)
        return Later(20, yield_time=True)

    async with scene.consuming(unknown, beat_ms=MINUTE) as one:
        await one.parked.reach(1)
        scene.enqueue()
        await until(lambda: len(old) == 1 and one._fetcher.timer._has_passed_wake_on)  # it has found no taker
        async with scene.consuming(beat_ms=MINUTE) as two:
            await until(lambda: two.tally.completed == 1)
            for number in range(2, JOBS + 1):
                # One that is still on its way to the wake list would learn of the job only at its beat.
                await until(lambda: b"blocked_clients:2" in scene.raw.execute("INFO", "clients"), "both listen")
                scene.enqueue()
                await until(lambda number=number: two.tally.completed == number)
        assert all(old.count(job_id) <= 1 for job_id in old[1:])
        assert one.tally.completed == 0


async def test_two_workers_do_not_wake_each_other_endlessly_over_an_unknown_job(scene: ConsumerScene) -> None:
    async def unknown(job: Claimed) -> Later:
        scene.seen.append(job)
        return Later(MINUTE, yield_time=True)

    async with scene.consuming(unknown, beat_ms=MINUTE) as one, scene.consuming(unknown, beat_ms=MINUTE) as two:
        await one.parked.reach(1)
        await two.parked.reach(1)
        scene.enqueue()
        await until(lambda: scene.seen)
        # However long they play: a round trip takes a tenth of this.
        await asyncio.sleep(0.2)
        assert one.parked.count + two.parked.count < 12


async def test_lone_worker_claims_an_unknown_job_again_at_its_beat(scene: ConsumerScene) -> None:
    async def unknown(job: Claimed) -> Later:
        scene.seen.append(job)
        return Later(20, yield_time=True)

    scene.enqueue()
    async with scene.consuming(unknown, beat_ms=100):
        await until(lambda: len(scene.seen) == 3)


@pytest.mark.parametrize(
    ("spaced", "request_"),
    [
        ((False, True), YieldRequest.AT_ONCE),
        ((True, False), YieldRequest.AT_ONCE),
        ((True, True), YieldRequest.AFTER_OVERDUE_WORK),
    ],
)
async def test_spaced_job_does_not_weaken_another_jobs_request_to_yield_at_once(
    scene: ConsumerScene, spaced: tuple[bool, bool], request_: YieldRequest
) -> None:
    scene.enqueue(count=2)
    async with aconnect(scene.server.url) as conn:
        claimed = [ActiveJob(job) for job in (await conn.run(jobs.claim_many(scene.queue, 2))).jobs]
        settler = Settler(scene.queue, retry_delay=Fixed(MINUTE), max_attempts=3, active=set(claimed))
        for active, is_spaced in zip(claimed, spaced, strict=True):
            active.outcome = Declined(MINUTE, True, "new job", is_spaced=is_spaced)
            settler.waiting.append(active)
        batch, calls = settler.take(10)
        assert settler.answered(batch, iter(await conn.run_many(calls))) is None
    assert settler.yield_request is request_
