"""Pumps that are killed at any instant, each started again: every slot of a `cron` entry becomes one job."""

from __future__ import annotations

import os
import subprocess
import sys
from random import Random

import pytest

from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecords
from echomq.protocol.verbs import cron
from echomq.wire import connect
from support.consumer_scene import ConsumerScene
from support.servers import wait_until

PUMP = """
import asyncio, sys
from echomq.protocol.discovery import clock
from echomq.runtime import ConnectionFactory
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner

async def main():
    conn = await ConnectionFactory(sys.argv[1]).aconnect("pump")
    schedules = ScheduleRunner(sys.argv[2])
    print("runs", flush=True)
    while True:
        await schedules.fire(conn, await conn.run(clock()))
        await asyncio.sleep(0.002)

asyncio.run(main())
"""
EVERY_MS = 20
SLOTS = 400


def start(scene: ConsumerScene) -> subprocess.Popen[bytes]:
    env = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    command = [sys.executable, "-c", PUMP, scene.server.url, scene.queue]
    return subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)


@pytest.mark.chaos
@pytest.mark.deadline(120)
def test_each_run_fires_exactly_once_when_pumps_are_killed_at_random(scene: ConsumerScene) -> None:
    random = Random(3)
    template = b'{"v":1,"job":"j","args":[],"kwargs":{}}'
    first = scene.raw.now_ms()
    # With an end, no pause of the machine can leave more missed slots than the schedule may catch up on.
    last = first + (SLOTS - 1) * EVERY_MS
    definition = ScheduleDefinition(
        template, every_ms=EVERY_MS, catch_up="all", catch_up_limit=1_000, max_runs=SLOTS, end_ms=last
    )
    with connect(scene.server.url) as conn:
        put = cron.put(scene.queue, "n", definition, ScheduleRecords(0, None, None), slot_ms=first, due_ms=first)
        assert conn.run(put)
    pumps = [start(scene) for _ in range(3)]
    try:
        kills = 0
        while scene.size("pending") < SLOTS:
            number = random.randrange(len(pumps))
            assert pumps[number].stdout is not None
            pumps[number].stdout.readline()  # it runs; what it is doing when it is killed is left to chance
            before = scene.size("pending")
            wait_until(lambda: scene.size("pending") > before or before >= SLOTS, seconds=60, what="a slot is fired")  # noqa: B023
            pumps[number].kill()
            pumps[number].wait()
            pumps[number].stdout.close()
            pumps[number] = start(scene)
            kills += 1
    finally:
        for pump in pumps:
            pump.kill()
            pump.wait()
            assert pump.stdout is not None
            pump.stdout.close()
    assert kills > 0
    ids = [each.decode() for each in scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)]
    slots = sorted(int(scene.row(each)["payload"].rpartition(":")[2].rstrip("}")) for each in ids)
    assert slots == [first + n * EVERY_MS for n in range(SLOTS)]
    assert scene.raw.execute("ZSCORE", scene.key("cron"), "n") == b"inf"
