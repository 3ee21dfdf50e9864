"""Fires that are worked out ahead: never early, never twice, and never by an outdated record."""

from __future__ import annotations

import json
from typing import Any

import pytest

from echomq.identity.minter import mint
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecords
from echomq.protocol.verbs import cron
from echomq.runtime.schedule_firing import prepared_fires, schedule_runner
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.runtime.schedule_firing.simultaneous_schedules import PER_TURN
from echomq.wire import AsyncConnector, aconnect
from support.consumer_scene import ConsumerScene, until
from support.schedule_scenes import HOUR

MANY = 310
"""More than one `fire` takes without preparation."""


async def put_many(conn: AsyncConnector, scene: ConsumerScene, in_ms: int) -> int:
    """Store schedules in `cron` and `plans` that share a slot, and return it."""
    slot, nothing = scene.raw.now_ms() + in_ms, ScheduleRecords(0, None, None)
    kinds = [ScheduleDefinition(b'{"v":1,"job":"j"}', HOUR, overlap=overlap) for overlap in ("skip", "wait")]
    await conn.run_many(
        [cron.put(scene.queue, str(n), kinds[n % 2], nothing, slot_ms=slot, due_ms=slot) for n in range(MANY)]
    )
    return slot


async def prepared(conn: AsyncConnector, scene: ConsumerScene, slot: int) -> ScheduleRunner:
    runner = ScheduleRunner(scene.queue)
    while await runner.prepared.step(conn, slot - 1_000):
        pass
    return runner


def pending(scene: ConsumerScene) -> dict[str, dict[str, Any]]:
    ids = [each.decode() for each in scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)]
    return {each: json.loads(scene.row(each)["payload"]) for each in ids}


async def test_prepared_schedules_fire_in_turns_and_once_with_fresh_ids(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        slot = await put_many(conn, scene, -1)
        first, second = [await prepared(conn, scene, slot) for _ in range(2)]
        before = mint()
        assert await first.fire(conn, slot - 1) == 0
        assert (await first.fire(conn, slot), len(pending(scene))) == (PER_TURN, PER_TURN)
        assert (await second.fire(conn, slot), await first.fire(conn, slot)) == (MANY - PER_TURN, 0)
    jobs = pending(scene)
    assert [each["slot_ms"] for each in jobs.values()] == [slot] * MANY
    assert min(jobs) > before


@pytest.mark.parametrize("why", ["early", "paused"])
async def test_prepared_schedules_do_not_fire_early_or_in_a_paused_queue(scene: ConsumerScene, why: str) -> None:
    async with aconnect(scene.server.url) as conn:
        slot = await put_many(conn, scene, HOUR if why == "early" else -1)
        runner = await prepared(conn, scene, slot)
        if why == "paused":
            scene.raw.execute("HSET", scene.key("meta"), "paused", 1)
        assert await runner.fire(conn, slot) == 0
    assert not pending(scene)


async def test_schedule_changes_after_preparation_take_effect(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        slot = await put_many(conn, scene, -1)
        runner = await prepared(conn, scene, slot)
        await conn.run(cron.cancel(scene.queue, "0"))
        await conn.run(cron.pause(scene.queue, "1"))
        scene.raw.execute("HSET", scene.key("cron:2"), "template", '{"v":1,"job":"new"}')
        while await runner.fire(conn, slot):
            pass
    assert sorted(each["job"] for each in pending(scene).values()) == ["j"] * (MANY - 3) + ["new"]


async def test_outdated_prepared_fires_fall_back_to_normal_catch_up(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        slot = await put_many(conn, scene, -HOUR)
        await (await prepared(conn, scene, slot)).fire(conn, slot + HOUR)
    assert {each["slot_ms"] for each in pending(scene).values()} == {slot + HOUR}


async def test_consumer_prepares_fires_automatically_up_to_the_limit(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (prepared_fires, schedule_runner):
        monkeypatch.setattr(module, "LEAD_MS", 2 * HOUR)
    monkeypatch.setattr(prepared_fires, "_MAX_PREPARED", 50)
    async with aconnect(scene.server.url) as conn:
        await put_many(conn, scene, HOUR)
    async with scene.consuming(beat_ms=20) as consumer:
        assert consumer._schedules is not None
        fires = consumer._schedules.prepared
        await until(lambda: len(fires._fires) == 50 and not fires._pages)
