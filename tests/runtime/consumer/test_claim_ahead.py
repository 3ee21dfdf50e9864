"""Claiming ahead by the real clock: what has waited for too long goes back, and slow jobs earn nothing."""

from __future__ import annotations

import asyncio
import time

import pytest

from echomq.runtime import Claimed
from echomq.runtime.consumer import claim_ahead
from echomq.runtime.consumer.settlement import Settlements
from support.consumer_scene import ConsumerScene, until


async def feed_until(scene: ConsumerScene, happened: list[object]) -> None:
    """Keep a backlog, for as long as a busy machine needs to get jobs claimed ahead."""
    await until(lambda: happened or (scene.size("pending") < 200 and not scene.enqueue(count=200)))


@pytest.mark.slow
async def test_unstarted_jobs_are_released_without_a_failure_when_jobs_turn_slow(scene: ConsumerScene) -> None:
    waiting: list[str] = []
    go = asyncio.Event()

    async def handler(_: Claimed) -> None:
        if not waiting and len(unstarted := list(consumer._slots.unstarted)) > 2:
            waiting.extend(each.job.id for each in unstarted[2:])
        if waiting:
            await go.wait()

    async with scene.consuming(handler, concurrency=2, claim_ahead=True) as consumer:
        await feed_until(scene, waiting)
        await until(lambda: scene.size("active") == consumer.in_hand == 2)
        rows = [scene.row(each) for each in waiting]
        assert {(row["state"], row.get("failures", "0"), row.get("stalled", "0")) for row in rows} == {
            ("pending", "0", "0")
        }
        assert not consumer.released_at_stop
        go.set()
        await until(lambda: not scene.size("pending") and not scene.size("active"))


@pytest.mark.slow
async def test_blocked_loop_releases_unstarted_jobs_and_extends_the_cooldown(scene: ConsumerScene) -> None:
    waiting: list[str] = []
    blocked_until: list[float] = []
    claims: dict[str, int] = {}

    async def handler(job: Claimed) -> None:
        claims[job.id] = job.attempts
        # One unstarted job may have the other slot already, and two more get the slots that are free after the block.
        if not waiting and len(unstarted := list(consumer._slots.unstarted)) > 3:
            waiting.extend(each.job.id for each in unstarted[3:])
            time.sleep(0.3)
            blocked_until.append(time.monotonic())

    async with scene.consuming(handler, concurrency=2, claim_ahead=True) as consumer:
        await feed_until(scene, waiting)
        await until(lambda: claims.keys() >= set(waiting))
        assert min(claims[each] for each in waiting) > 1
        assert consumer._claim_ahead._cools_until > blocked_until[0] + 2


async def test_slow_jobs_are_never_claimed_ahead(scene: ConsumerScene) -> None:
    ahead: set[int] = set()

    async def handler(_: Claimed) -> None:
        ahead.add(consumer._slots.ahead)
        await asyncio.sleep(2 * claim_ahead.WAIT_S)

    async with scene.consuming(handler, concurrency=50, claim_ahead=True) as consumer:
        scene.enqueue(count=300)
        await until(lambda: consumer.tally.completed == 300)
    assert (ahead, consumer.tally.released) == ({0}, 0)


async def test_backlog_is_claimed_after_the_clock_has_jumped_back(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with scene.consuming(claim_ahead=True) as consumer:
        with monkeypatch.context() as frozen:
            frozen.setattr(claim_ahead, "monotonic", lambda: 1_577_836_800.0)
            consumer._claim_ahead.count(Settlements([], []))
        scene.enqueue(count=20)
        await until(lambda: consumer.tally.completed == 20 or consumer.degraded.count)
    assert (consumer.tally.completed, consumer.degraded.count) == (20, 0)
