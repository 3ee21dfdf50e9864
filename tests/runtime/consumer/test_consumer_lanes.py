"""Consumers serve lanes beside flat work, park when every lane is at its limit, and wake when one opens."""

from __future__ import annotations

import asyncio

import pytest

from echomq.identity.minter import mint
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import lanes
from echomq.runtime.consumer.fetcher import Fetcher
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000
LANE = lanes.lane_id("acme")


async def fill(scene: ConsumerScene, count: int, *, limit: int | None = 1, lane: str = LANE) -> None:
    async with aconnect(scene.server.url) as conn:
        if limit is not None:
            await conn.run(lanes.limit(scene.queue, lane, limit))
        for _ in range(count):
            await conn.run(lanes.enqueue(scene.queue, mint(), b"x", lane))


async def test_lane_at_its_limit_starts_the_next_job_only_when_one_finishes(scene: ConsumerScene) -> None:
    go = [asyncio.Event() for _ in range(3)]

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go[len(scene.seen) - 1].wait()

    await fill(scene, 3)
    async with scene.consuming(handler, concurrency=5, beat_ms=MINUTE) as consumer:
        for number in range(3):
            await until(lambda number=number: len(scene.seen) == number + 1)
            await consumer.parked.reach(number + 1)
            assert (consumer.in_hand, scene.size("active")) == (1, 1)
            go[number].set()
        await until(lambda: consumer.tally.completed == 3)


async def test_limited_lane_resumes_without_a_beat_when_its_job_finishes(scene: ConsumerScene) -> None:
    """The one that holds the lane's job has no slot to spare, so the parked one has to hear of it."""
    go = asyncio.Event()
    second: list[str | None] = []

    async def hold(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()
        # Busy with flat work from here on.
        if job.group is None:
            await forever.wait()

    async def note(job: Claimed) -> None:
        second.append(job.group)

    forever = asyncio.Event()
    await fill(scene, 2)
    async with scene.consuming(hold, beat_ms=MINUTE) as one:
        await until(lambda: len(scene.seen) == 1)
        async with scene.consuming(note, beat_ms=MINUTE) as two:
            await two.parked.reach(1)
            assert second == []
            go.set()
            await until(lambda: one.tally.completed + two.tally.completed == 2)
            forever.set()


async def test_removing_a_lane_limit_wakes_the_consumer(scene: ConsumerScene) -> None:
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    await fill(scene, 3)
    async with scene.consuming(handler, concurrency=5, beat_ms=MINUTE) as consumer, aconnect(scene.server.url) as conn:
        await until(lambda: len(scene.seen) == 1)
        await consumer.parked.reach(1)
        await conn.run(lanes.limit(scene.queue, LANE, None))
        await until(lambda: len(scene.seen) == 3)
        go.set()
        await until(lambda: consumer.tally.completed == 3)


async def test_lanes_and_flat_jobs_are_served_round_robin(scene: ConsumerScene) -> None:
    """One long lane, three short ones and flat work: each of them is served once a round."""
    others = [lanes.lane_id(f"small {number}") for number in range(3)]
    await fill(scene, 30, limit=None)
    for each in others:
        await fill(scene, 3, limit=None, lane=each)
    scene.enqueue(count=3)
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 42)
    order = [job.group for job in scene.seen]
    for each in (*others, None):
        fetcher = [place for place, group in enumerate(order) if group == each]
        gaps = [later - sooner for sooner, later in zip([-1, *fetcher], fetcher, strict=False)]
        assert max(gaps) <= 5, (each, fetcher)


@pytest.mark.usefixtures("no_timed_commands", "no_early_markers")
async def test_each_job_of_a_lane_with_a_limit_of_one_costs_one_round_trip(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    trips: list[object] = []
    send = Fetcher.send
    monkeypatch.setattr(Fetcher, "send", lambda *args, **options: trips.append(args) or send(*args, **options))
    await fill(scene, 40)
    scene.raw.execute("DEL", scene.key("wake"))
    async with scene.consuming(concurrency=5, beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 40)
        assert len(trips) == 41
