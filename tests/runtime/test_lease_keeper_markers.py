"""The keeper marks an active job on the server with a `:lock` key."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable

import pytest

from echomq.protocol.errors import LockedError
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admin, jobs
from echomq.runtime import LeaseKeeper
from echomq.runtime.active_jobs import ActiveJob, ActiveJobs
from echomq.runtime.outcomes import DONE
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until
from support.servers import wait_until

MINUTE = 60_000
HOUR = 60 * MINUTE


@pytest.mark.usefixtures("no_early_markers")
async def test_active_job_has_a_lock_marker_that_blocks_removal_until_it_completes(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    keeper = LeaseKeeper(scene.dial)
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    row = scene.key(f"job:{job_id}")
    async with scene.consuming(handler, keeper=keeper, lease_ms=MINUTE, beat_ms=MINUTE) as consumer:
        await until(lambda: scene.seen)
        await asyncio.to_thread(keeper.beat)
        assert scene.raw.execute("GET", row + ":lock") == b"1"
        assert MINUTE < scene.raw.execute("PTTL", row + ":lock") <= 2 * MINUTE
        assert "lock" not in scene.row(job_id)
        async with aconnect(scene.server.url) as conn:
            with pytest.raises(LockedError):
                await conn.run(admin.remove_job(scene.queue, job_id))
        go.set()
        await until(lambda: consumer.tally.completed == 1)
        assert scene.raw.execute("EXISTS", row, row + ":lock") == 0
    await keeper.stop()


async def test_lock_marker_is_set_soon_after_the_claim_and_blocks_removal(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        await go.wait()

    row = scene.key(f"job:{job_id}")
    lease_ms = 10 * MINUTE  # of which half passes before the keeper would come by itself
    async with scene.consuming(handler, lease_ms=lease_ms, beat_ms=MINUTE) as consumer:
        await until(lambda: scene.raw.execute("EXISTS", row + ":lock"))
        assert lease_ms < scene.raw.execute("PTTL", row + ":lock") <= 2 * lease_ms
        async with aconnect(scene.server.url) as conn:
            with pytest.raises(LockedError):
                await conn.run(admin.remove_job(scene.queue, job_id))
        go.set()
        await until(lambda: consumer.tally.completed == 1)
    assert scene.raw.execute("EXISTS", row + ":lock") == 0


def marked(scene: ConsumerScene, jobs: Iterable[Claimed]) -> list[bool]:
    return [scene.raw.execute("EXISTS", scene.key(f"job:{job.id}:lock")) == 1 for job in jobs]


def keepers(scene: ConsumerScene) -> int:
    """Connections of lease keepers."""
    return int(scene.raw.execute("CLIENT", "LIST").decode().count("leases"))


async def test_markers_are_set_in_one_call_and_skipped_for_short_jobs(
    scene: ConsumerScene,
) -> None:
    scene.enqueue(count=6)
    async with aconnect(scene.server.url) as conn:
        claimed = (await conn.run(jobs.claim_many(scene.queue, 6, lease_ms=MINUTE))).jobs
    active: set[ActiveJob] = set()
    active_jobs = ActiveJobs(scene.queue, active, MINUTE)
    keeper = LeaseKeeper(scene.dial)  # not started: its looks are made by hand, at instants of this test's own
    began = time.monotonic()

    async def look(after_s: float) -> int:
        """How many calls a look makes."""
        before = scene.transitions()
        await asyncio.to_thread(keeper.beat, began + after_s)
        return scene.transitions() - before

    def take(job: Claimed, after_s: float) -> ActiveJob:
        active.add(one := ActiveJob(job, began + after_s))
        keeper.taken(active_jobs, began + after_s)
        return one

    keeper.add(active_jobs)
    short = take(claimed[0], 0)
    active.discard(short)
    assert (await look(0.26), keepers(scene)) == (0, 0)
    for n, job in enumerate(claimed[1:4]):
        take(job, 1 + n / 100)
    young = take(claimed[4], 1.2)
    done = take(claimed[5], 1)
    done.outcome = DONE
    assert await look(1.2) == 0  # the first is not there for long enough
    assert await look(1.26) == 1
    assert marked(scene, claimed) == [False, True, True, True, False, False]
    assert await look(1.5) == 0  # from look to look it is as long
    assert await look(1.52) == 1
    assert marked(scene, claimed) == [False, True, True, True, True, False]
    assert young.marked
    assert await look(9) == 0
    take(claimed[0], 9).lost = True
    assert (await look(9.5), active_jobs.unmarked_since()) == (0, None)
    keeper._disconnect()


async def test_marker_is_set_while_the_job_blocks_the_event_loop(scene: ConsumerScene) -> None:
    scene.enqueue()

    async def handler(job: Claimed) -> None:
        wait_until(lambda: marked(scene, [job]) == [True], what="the marker")

    async with scene.consuming(handler, lease_ms=HOUR, max_attempts=1, beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 1)


async def test_a_marker_that_could_not_be_set_is_set_later(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        await go.wait()

    async with scene.consuming(handler, lease_ms=HOUR, beat_ms=HOUR) as consumer:
        with consumer._keeper._changed:  # holds the keeper's thread back
            (job_id,) = scene.enqueue()
            await until(lambda: consumer.in_hand)
            scene.raw.execute("RENAME", scene.key("active"), scene.key("limiter"))
            scene.raw.execute("SET", scene.key("active"), "no sorted set")
        await until(lambda: any("leases" in record.getMessage() for record in caplog.records))
        scene.raw.execute("RENAME", scene.key("limiter"), scene.key("active"))
        await until(lambda: scene.raw.execute("EXISTS", scene.key(f"job:{job_id}:lock")))
        go.set()
        await until(lambda: consumer.tally.completed == 1)
