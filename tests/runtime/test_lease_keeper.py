"""Leases are extended while a handler runs, whatever it does to the event loop, and given up when it is stuck."""

from __future__ import annotations

import asyncio
import threading
import time

import pytest

from echomq.protocol.replies import Claimed
from echomq.runtime import LeaseKeeper
from support.consumer_scene import ConsumerScene, until
from support.servers import wait_until
from support.shortages import no_threads

MINUTE = 60_000
LEASE = 1_000


def deadline(scene: ConsumerScene, job_id: str) -> int:
    score = scene.raw.execute("ZSCORE", scene.key("active"), job_id)
    return int(score) if score is not None else 0


def lapses(scene: ConsumerScene, job_id: str) -> int:
    return int(scene.row(job_id).get("stalled", "0"))


@pytest.mark.parametrize("blocks_the_loop", [False, True])
async def test_a_long_handler_keeps_its_lease(scene: ConsumerScene, blocks_the_loop: bool) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        first = deadline(scene, job_id)
        if blocks_the_loop:
            wait_until(lambda: deadline(scene, job_id) > first + LEASE)
        else:
            await until(lambda: deadline(scene, job_id) > first + LEASE)

    async with scene.consuming(handler, lease_ms=LEASE, stuck_ms=60 * MINUTE, beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 1)
    assert len(scene.seen) == 1


@pytest.mark.usefixtures("no_early_markers")
async def test_a_renewal_is_due_within_half_a_lease(scene: ConsumerScene) -> None:
    scene.enqueue()

    async def handler(job: Claimed) -> None:
        await asyncio.Event().wait()

    async with scene.consuming(handler, lease_ms=10 * MINUTE) as consumer:
        keeper = consumer._keeper
        await until(lambda: consumer.in_hand)
        assert max(keeper._due.values()) <= time.monotonic() + 300
        await asyncio.to_thread(keeper.beat)
        assert max(keeper._due.values()) <= time.monotonic() + 300


async def test_lease_expires_when_the_event_loop_is_stuck(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        wait_until(lambda: deadline(scene, job_id) <= scene.raw.now_ms(), what="the end of its lease")
        scene.seen.append(job)

    async with scene.consuming(handler, lease_ms=LEASE, stuck_ms=LEASE, beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 1)
    assert (len(scene.seen), consumer.tally.retried) == (1, 0)


async def test_lost_lease_calls_on_lost(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    reported: list[Claimed] = []
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    async with scene.consuming(handler, lease_ms=LEASE, beat_ms=MINUTE, on_lost=reported.append) as consumer:
        await until(lambda: scene.seen)
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "state", "dead")
        scene.raw.execute("ZREM", scene.key("active"), job_id)
        scene.raw.execute("ZADD", scene.key("dead"), "0", job_id)
        await until(lambda: reported)
        go.set()
        await until(lambda: consumer.tally.refused == 1)
    assert [job.id for job in reported] == [job_id]


async def test_stalled_job_reclaimed_by_the_same_consumer_is_renewed_with_its_new_token(
    scene: ConsumerScene,
) -> None:
    (job_id,) = scene.enqueue()
    reported: list[int] = []
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    async with scene.consuming(
        handler, concurrency=2, lease_ms=MINUTE, beat_ms=20, on_lost=lambda job: reported.append(job.attempts)
    ) as consumer:
        await until(lambda: scene.raw.execute("EXISTS", scene.key(f"job:{job_id}:lock")))
        scene.raw.execute("ZADD", scene.key("active"), "1", job_id)
        await until(lambda: consumer.tally.claimed == 2)
        second = deadline(scene, job_id)
        await until(lambda: scene.raw.now_ms() + MINUTE > second)
        await asyncio.to_thread(consumer._keeper.beat)
        await until(lambda: deadline(scene, job_id) > second)
        go.set()
        await until(lambda: consumer.tally.completed == 1)
    assert (reported, len(scene.seen), consumer.tally.refused) == ([], 1, 0)


async def test_leases_are_all_renewed_when_jobs_exceed_one_batch(scene: ConsumerScene) -> None:
    locks = [scene.key(f"job:{job_id}:lock") for job_id in scene.enqueue(count=450, token=False)]

    async def handler(job: Claimed) -> None:
        await asyncio.Event().wait()

    async with scene.consuming(handler, concurrency=450):
        await until(lambda: scene.raw.execute("EXISTS", *locks) == 450)


def keepers() -> int:
    return sum(thread.name == "echomq leases" for thread in threading.enumerate())


@pytest.mark.usefixtures("no_early_markers")
async def test_one_keeper_serves_many_queues_with_one_call_each(scene: ConsumerScene, server) -> None:
    keeper = LeaseKeeper(scene.dial)
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        await go.wait()

    def ends() -> list[int]:
        return [
            int(score)
            for each in (scene, other)
            for score in each.raw.execute("ZRANGE", each.key("active"), 0, -1, "WITHSCORES")[1::2]
        ]

    before = keepers()
    with ConsumerScene(server, scene.queue + "b") as other:
        scene.enqueue(count=5)
        other.enqueue(count=5)
        options = {"concurrency": 5, "lease_ms": MINUTE, "beat_ms": MINUTE, "keeper": keeper}
        async with scene.consuming(handler, **options), other.consuming(handler, **options):
            await until(lambda: sum(len(group.active) for group in keeper.groups()) == 10)
            assert keepers() == before + 1
            # Both have sent a heartbeat, which is a call too.
            await until(lambda: scene.size("workers") == other.size("workers") == 1)
            first = ends()
            await until(lambda: scene.raw.now_ms() + MINUTE > max(first))
            spent = scene.transitions()
            await asyncio.to_thread(keeper.beat)
            assert scene.transitions() - spent == 2
            assert all(later > sooner for sooner, later in zip(first, ends(), strict=True))
            go.set()
    await keeper.stop()
    assert keepers() == before


async def test_keeper_renews_leases_after_a_server_restart(
    start_server, queue, caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server(aof=True)
    with ConsumerScene(server, queue) as scene:
        (job_id,) = scene.enqueue()
        go = asyncio.Event()

        async def handler(job: Claimed) -> None:
            await go.wait()

        keeper = LeaseKeeper(scene.dial)
        async with scene.consuming(handler, lease_ms=20_000, beat_ms=50, keeper=keeper) as consumer:
            await until(lambda: consumer.in_hand == 1)
            before = deadline(scene, job_id)
            server.kill9()
            with keeper._changed:  # half of the lease is over, a little early
                keeper._due.update(dict.fromkeys(keeper._due, 0.0))
                keeper._changed.notify()
            await until(lambda: any("leases" in r.getMessage() for r in caplog.records))
            server.start()
            scene.reconnect()
            await until(lambda: deadline(scene, job_id) > before)
            go.set()
            await until(lambda: consumer.tally.completed == 1)
            assert lapses(scene, job_id) == 0
        await keeper.stop()


async def test_keeper_that_could_not_start_its_thread_starts_the_next_time(scene: ConsumerScene) -> None:
    keeper, before = LeaseKeeper(scene.dial), set(threading.enumerate())
    with no_threads(), pytest.raises(RuntimeError, match="can't start new thread"):
        await keeper.start()
    await keeper.start()
    started = [thread.name for thread in set(threading.enumerate()) - before]
    await keeper.stop()
    assert "echomq leases" in started
