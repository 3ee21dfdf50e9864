"""Consumers and pumps keep the dead jobs within the queue's settings, in steps, and only where there are settings."""

from __future__ import annotations

import pytest

from echomq.identity.minter import mint
from echomq.protocol.verbs import admin
from echomq.runtime import Pump, hub
from echomq.runtime.maintenance.chores import Chore, Chores
from echomq.runtime.maintenance.dead_retention import RETAIN_BEATS, Retention
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


def bury(scene: ConsumerScene, count: int, died_ms: int = 1) -> list[str]:
    ids = [mint() for _ in range(count)]
    for job_id in ids:
        scene.raw.execute(
            *("HSET", scene.key(f"job:{job_id}"), "state", "dead", "attempts", "1", "payload", "x"),
            *("last_error", "e", "died_ms", died_ms),
        )
        scene.raw.execute("ZADD", scene.key("dead"), "0", job_id)
    return ids


async def keep(scene: ConsumerScene, most: int | None, age_ms: int | None) -> None:
    async with aconnect(scene.server.url) as conn:
        await conn.run(admin.set_retention(scene.queue, dead_max=most, dead_age_ms=age_ms))


@pytest.mark.parametrize("by", ["count", "age"])
async def test_consumer_purges_dead_jobs_in_batches_until_within_retention(scene: ConsumerScene, by: str) -> None:
    bury(scene, 40)
    young = bury(scene, 5, died_ms=scene.raw.now_ms())
    await keep(scene, 5 if by == "count" else None, MINUTE if by == "age" else None)
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        consumer._chores._retention._budget = 7
        await until(lambda: scene.size("dead") == 5)
    assert [each.decode() for each in scene.raw.execute("ZRANGE", scene.key("dead"), 0, -1)] == young


@pytest.mark.repeated
async def test_jobs_that_were_sent_first_but_died_last_outlast_a_large_surplus(scene: ConsumerScene) -> None:
    late = bury(scene, 40, died_ms=2)
    bury(scene, 1_400)
    await keep(scene, len(late), None)
    async with aconnect(scene.server.url) as conn:
        scene.raw.execute("CONFIG", "RESETSTAT")
        assert await Retention(scene.queue).apply(conn) == 1_400
    reads = scene.raw.execute("INFO", "commandstats").split(b"cmdstat_hmget:calls=")[1].split(b",")[0]
    assert int(reads) < 10 * 1_400, "the times of death are not read again for each step"
    assert [each.decode() for each in scene.raw.execute("ZRANGE", scene.key("dead"), 0, -1)] == late


async def test_pump_purges_dead_jobs_beyond_retention(scene: ConsumerScene) -> None:
    bury(scene, 10)
    await keep(scene, 3, None)
    pump = Pump(scene.dial, scene.queue)
    await pump.beat()
    await pump.stop()
    assert scene.size("dead") == 3


async def test_retention_without_settings_makes_one_call_and_purges_nothing(scene: ConsumerScene) -> None:
    bury(scene, 10)
    async with aconnect(scene.server.url) as conn:
        before = scene.transitions()
        assert await Retention(scene.queue, budget=2).apply(conn) == 0
        assert scene.transitions() - before == 1
    assert scene.size("dead") == 10


async def test_retention_scan_is_bounded_and_resumes_where_it_stopped(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    bury(scene, 205, died_ms=now)
    old = bury(scene, 3)
    await keep(scene, None, MINUTE)
    retention = Retention(scene.queue, budget=2)
    async with aconnect(scene.server.url) as conn:
        before = scene.transitions()
        assert await retention.apply(conn) == 0
        assert scene.transitions() - before == 100
        assert await retention.apply(conn) == len(old)
    assert scene.size("dead") == 205


def test_dead_job_purge_runs_every_thirtieth_beat() -> None:
    chores = Chores(ParentDeaths("q", hub), beat_ms=1_000)
    looks = []
    for beat in range(100):
        chores.beat(float(beat))
        if chores._planned.pop(Chore.PURGE_DEAD, False) is None:
            looks.append(beat)
    assert looks == [0, RETAIN_BEATS, 2 * RETAIN_BEATS, 3 * RETAIN_BEATS]


async def test_dead_job_warning_repeats_when_the_count_doubles_unless_retention_is_set(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.protocol.views.queue_view.MANY_DEAD", 3)
    chores = Chores(ParentDeaths(scene.queue, hub), beat_ms=1_000)
    async with aconnect(scene.server.url) as conn:
        for more, most in ((2, None), (1, None), (2, None), (1, None), (6, 100)):
            bury(scene, more)
            await keep(scene, most, None)
            chores.plan(Chore.PURGE_DEAD, Chore.WARN_OF_DEAD)
            await chores.run(conn)
    assert [line.split()[2] for line in caplog.messages if "--keep-dead" in line] == ["3", "6"]
    assert scene.size("dead") == 12


async def test_pump_warns_about_many_dead_jobs(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.protocol.views.queue_view.MANY_DEAD", 3)
    bury(scene, 3)
    pump = Pump(scene.dial, scene.queue)
    await pump.beat()
    await pump.stop()
    assert sum("--keep-dead" in line for line in caplog.messages) == 1
