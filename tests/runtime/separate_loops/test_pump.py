"""The pump alone, and the sweep alone: beats by hand."""

from __future__ import annotations

import subprocess
import sys

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import mint
from echomq.protocol.verbs import lanes
from echomq.runtime import ConnectionFactory, Pump, StalledSweep, Telemetry
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene

MINUTE = 60_000


async def test_beat_promotes_all_due_jobs(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    due = sorted(scene.schedule(now - n, token=False) for n in range(1, 26))
    later = scene.schedule(now + MINUTE, token=False)
    pump = Pump(scene.dial, scene.queue, batch=10)
    await pump.beat()
    await pump.stop()
    assert sorted(each.decode() for each in scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)) == due
    assert scene.raw.execute("ZRANGE", scene.key("schedule"), 0, -1) == [later.encode()]


async def test_schedule_fires_before_a_backlog_of_due_jobs_has_been_promoted(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.runtime.separate_loops.pump._PROMOTING_S", 0)
    for n in range(5):
        scene.schedule(n, token=False)
    scene.recur("tick", 60 * MINUTE, scene.raw.now_ms())
    waiting_at_fire = []
    watch = Telemetry(lambda _: waiting_at_fire.append(scene.size("schedule")))
    pump = Pump(scene.dial, scene.queue, batch=2, watch=watch)
    await pump.beat()
    await pump.stop()
    assert (waiting_at_fire, scene.size("pending")) == ([3], 6)


async def test_beat_continues_when_due_lanes_and_jobs_exceed_one_batch(scene: ConsumerScene) -> None:
    for n in range(5):
        scene.schedule(n, token=False)
    async with aconnect(scene.server.url) as conn:
        await conn.run(lanes.pause_for(scene.queue, lanes.lane_id("acme"), 0))
    pump = Pump(scene.dial, scene.queue, batch=2)
    await pump.beat()
    await pump.stop()
    assert (scene.size("pending"), scene.size("resting")) == (5, 0)


async def test_late_schedule_fires_once_and_stays_aligned_to_its_interval(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    first = now - 21 * MINUTE
    scene.recur("late", 2 * MINUTE, first)
    scene.recur("early", 1_000, now + MINUTE)
    pump = Pump(scene.dial, scene.queue)
    await pump.beat()
    await pump.beat()
    await pump.stop()
    assert scene.size("pending") == 1
    score = int(scene.raw.execute("ZSCORE", scene.key("repeat"), "late"))
    assert score > now
    assert (score - first) % (2 * MINUTE) == 0


async def test_fire_mints_a_new_id_after_a_collision(scene: ConsumerScene) -> None:
    (taken,) = scene.enqueue()
    fresh = mint()
    ids = iter([taken, fresh])
    scene.recur("r", 1_000, scene.raw.now_ms())
    async with aconnect(scene.server.url) as conn:
        assert await ScheduleRunner(scene.queue, lambda: next(ids)).fire(conn, scene.raw.now_ms()) == 1
    assert scene.row(fresh)["payload"] == "r"


async def test_fast_host_clock_does_not_fire_a_schedule_early(scene: ConsumerScene) -> None:
    scene.recur("r", 1_000, scene.raw.now_ms() + MINUTE)
    async with aconnect(scene.server.url) as conn:
        assert await ScheduleRunner(scene.queue).fire(conn, scene.raw.now_ms() + 60 * MINUTE) == 0
    assert scene.size("pending") == 0


BEAT = """
import asyncio, sys
from time import time_ns
from echomq.identity import minter

wrong_ns = int(sys.argv[3]) * 1_000_000
minter.time_ns = lambda: time_ns() + wrong_ns
from echomq.runtime import ConnectionFactory, Pump

async def main():
    pump = Pump(ConnectionFactory(sys.argv[1]), sys.argv[2])
    await pump.beat()
    await pump.stop()

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("wrong_ms", [-60 * MINUTE, 60 * MINUTE])
def test_pump_with_a_wrong_clock_fires_only_due_schedules(scene: ConsumerScene, wrong_ms: int) -> None:
    now = scene.raw.now_ms()
    scene.recur("due", 60 * MINUTE, now - 10)
    scene.recur("later", 60 * MINUTE, now + 30 * MINUTE)
    # In a process of its own: ids of a fast clock would be ahead in all the tests that follow.
    subprocess.run([sys.executable, "-c", BEAT, scene.server.url, scene.queue, str(wrong_ms)], check=True)
    assert scene.size("pending") == 1
    assert int(scene.raw.execute("ZSCORE", scene.key("repeat"), "due")) == now - 10 + 60 * MINUTE
    assert int(scene.raw.execute("ZSCORE", scene.key("repeat"), "later")) == now + 30 * MINUTE


async def test_standalone_sweep_marks_jobs_dead_at_their_first_stall(scene: ConsumerScene) -> None:
    ids = scene.enqueue(count=3)
    for job_id in ids:
        scene.raw.execute("ZREM", scene.key("pending"), job_id)
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "state", "active")
        scene.raw.execute("ZADD", scene.key("active"), "1", job_id)
    sweep = StalledSweep(scene.dial, scene.queue, limit=2)
    await sweep.beat()
    await sweep.stop()
    assert scene.size("dead") == 3
    assert scene.size("active") == 0


def test_pump_and_stalled_sweep_reject_invalid_arguments() -> None:
    dial = ConnectionFactory("unix:///nowhere")
    for build in (
        lambda: Pump(dial, "q", batch=0),
        lambda: Pump(dial, "q", beat_ms=0),
        lambda: Pump("unix:///nowhere", "q"),
        lambda: StalledSweep(dial, "q", max_stalled=0),
        lambda: StalledSweep(dial, "q{}"),
    ):
        with pytest.raises(InvalidInputError):
            build()
