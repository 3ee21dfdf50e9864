"""A resting lane is opened by a timer: these consumers beat once a minute, so a test that waits for a beat fails."""

from __future__ import annotations

import asyncio

import pytest

from echomq.identity.minter import mint
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admission, lanes
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until
from support.packed_options import packed_options

MINUTE = 60_000
LANE = lanes.lane_id("acme")


async def fill(scene: ConsumerScene, count: int, rule: str = "0 1 30") -> None:
    options = packed_options(at_ms=None, delay_ms=None, group=LANE, lane_text="acme", lane_rule=rule)
    async with aconnect(scene.server.url) as conn:
        await conn.run(
            admission.admit_many(scene.queue, [mint() for _ in range(count)], [b"x"] * count, [options] * count)
        )


@pytest.mark.parametrize("pump", [True, False], ids=["alone", "behind an overdue schedule that it does not fire"])
async def test_rate_limited_lane_reopens_without_a_beat(scene: ConsumerScene, pump: bool) -> None:
    if not pump:
        scene.recur("overdue", MINUTE, 1)
    await fill(scene, 4)
    async with scene.consuming(beat_ms=MINUTE, pump=pump):
        await until(lambda: len(scene.seen) == 4)


async def test_full_consumer_hands_off_the_timer(scene: ConsumerScene) -> None:
    go = asyncio.Event()

    async def hold(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    options = {"concurrency": 1, "beat_ms": MINUTE}
    async with scene.consuming(hold, **options), scene.consuming(hold, **options), scene.consuming(hold, **options):
        await fill(scene, 3)
        await until(lambda: len(scene.seen) == 3)
        go.set()


async def test_idle_consumer_waits_out_a_lane_pause_without_polling(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn, scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        before = scene.transitions()
        await conn.run(lanes.pause_for(scene.queue, LANE, 200))
        await fill(scene, 1)
        await until(lambda: scene.seen)
        assert scene.transitions() - before < 20
