"""Many schedules with the same due time: workers share them, and each scheduled time gives exactly one job."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from echomq import EchoMQ, Worker
from echomq.protocol.discovery import clock
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecords
from echomq.protocol.verbs import cron
from echomq.runtime.schedule_firing import schedule_runner, simultaneous_schedules
from echomq.runtime.schedule_firing.schedule_runner import PER_READ, ScheduleRunner
from echomq.runtime.schedule_firing.simultaneous_schedules import PER_TURN
from echomq.runtime.separate_loops.pump import advance
from echomq.wire import AsyncConnector, aconnect
from support.consumer_scene import ConsumerScene
from support.schedule_scenes import HOUR
from support.servers import Server

MANY = 500


async def put_many(conn: AsyncConnector, queue: str, slot_ms: int, numbers: range, **options: Any) -> None:
    """Store hourly schedules, alternately in `cron` and `plans` unless `options` decide that."""
    calls = []
    for number in numbers:
        template = json.dumps({"v": 1, "job": "note", "args": [number], "kwargs": {}}).encode()
        definition = replace(ScheduleDefinition(template, HOUR, overlap=("skip", "wait")[number % 2]), **options)
        nothing = ScheduleRecords(0, None, None)
        calls.append(cron.put(queue, f"{number:04}", definition, nothing, slot_ms=slot_ms, due_ms=slot_ms))
    assert all(stored is True for stored in await conn.run_many(calls))


def fired(scene: ConsumerScene) -> list[int]:
    """Return the numbers of the schedules whose jobs are pending, in the order of the jobs."""
    ids = scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)
    return [json.loads(scene.row(job_id.decode())["payload"])["args"][0] for job_id in ids]


async def fire_all(conn: AsyncConnector, queue: str) -> None:
    """Fire schedules until none advances."""
    runner = ScheduleRunner(queue)
    while (await advance(conn, queue, 100, runner))[1]:
        pass


@pytest.fixture
def built(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The name of the schedule of each call that a runner builds."""
    names, build = [], schedule_runner.fire_call
    monkeypatch.setattr(schedule_runner, "fire_call", lambda *args: names.append(args[1].name) or build(*args))
    return names


@pytest.mark.slow
async def test_four_runners_share_the_schedules_and_fire_each_once(
    scene: ConsumerScene, built: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    seeded = Random(1)
    monkeypatch.setattr(simultaneous_schedules, "SystemRandom", lambda: seeded)
    async with aconnect(scene.server.url) as conn:
        await put_many(conn, scene.queue, scene.raw.now_ms(), range(2_000), overlap="skip")
        await asyncio.gather(*(fire_all(conn, scene.queue) for _ in range(4)))
    assert sorted(fired(scene)) == [*range(2_000)]
    assert len(built) < 2.2 * 2_000  # if all four read the oldest schedules, each builds a call for every schedule


async def test_up_to_200_schedules_and_those_of_different_times_keep_their_order(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        now_ms, later = scene.raw.now_ms(), range(MANY, MANY + PER_TURN)
        await put_many(conn, scene.queue, now_ms - 1, range(MANY), overlap="skip")
        await put_many(conn, scene.queue, now_ms, later, overlap="skip")
        await fire_all(conn, scene.queue)
    order = fired(scene)
    assert (sorted(order[:MANY]), order[MANY:]) == ([*range(MANY)], [*later])


@pytest.mark.parametrize(
    ("catch_up", "limit", "runs"), [("skip", None, 0), pytest.param("all", 3, 3, marks=pytest.mark.slow)]
)
async def test_catch_up_applies_to_shared_schedules(
    scene: ConsumerScene, catch_up: str, limit: int | None, runs: int
) -> None:
    async with aconnect(scene.server.url) as conn:
        now_ms, options = scene.raw.now_ms(), {"overlap": "allow", "catch_up": catch_up, "catch_up_limit": limit}
        await put_many(conn, scene.queue, now_ms - 11 * HOUR // 2, range(MANY), **options)
        assert (await advance(conn, scene.queue, 100, ScheduleRunner(scene.queue)))[1] > 10 * PER_READ
        await fire_all(conn, scene.queue)
    assert sorted(fired(scene)) == sorted([*range(MANY)] * runs)
    assert scene.raw.execute("ZCOUNT", scene.key("cron"), 0, now_ms) == 0


async def test_older_schedule_that_cannot_fire_does_not_prevent_the_sharing(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        now_ms, runner = scene.raw.now_ms(), ScheduleRunner(scene.queue)
        unknown_zone = {"every_ms": None, "line": "0 * * * *", "tz": "Mars/Olympus"}
        await put_many(conn, scene.queue, now_ms - 1, range(MANY, MANY + 1), **unknown_zone)
        await put_many(conn, scene.queue, now_ms, range(MANY))
        await runner.fire(conn, now_ms)
        assert runner.simultaneous.are_found
        scene.raw.execute("HSET", scene.key("meta"), "paused", 1)
        assert await runner.fire_simultaneous(conn, now_ms) == 0


@pytest.mark.repeated
@pytest.mark.parametrize("deployment", ["server", pytest.param("cluster", marks=pytest.mark.slow)])
async def test_burst_worker_runs_jobs_between_the_turns_and_ends_only_after_the_last(
    deployment: str, queue: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, numbers, has_run = request.getfixturevalue(deployment).url, [], asyncio.Event()
    fire = ScheduleRunner._fire_batches
    pages = []

    async def fire_then_wait_for_a_job(runner: ScheduleRunner, *args: Any) -> int:
        has_run.clear()
        if moved := await fire(runner, *args):
            pages.append(moved)
            await has_run.wait()  # never ends if the firing keeps the worker from claiming
        return moved

    async def note(number: int) -> None:
        numbers.append(number)
        has_run.set()

    monkeypatch.setattr(ScheduleRunner, "_fire_batches", fire_then_wait_for_a_job)
    async with EchoMQ(url, default_queue=queue) as mq, aconnect(url) as conn:
        mq.job(name="note")(note)
        await put_many(conn, queue, await conn.run(clock(queue)), range(MANY))
        await Worker(mq, burst=True).serve()
    assert pages
    assert sorted(numbers) == [*range(MANY)]


@pytest.mark.repeated
async def test_worker_that_stops_during_a_turn_leaves_each_other_schedule_to_the_next_worker(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    numbers, take = [], simultaneous_schedules.SimultaneousSchedules.take

    async def note(number: int) -> None:
        numbers.append(number)

    async with EchoMQ(server.url, default_queue=queue) as mq, aconnect(server.url) as conn:
        mq.job(name="note")(note)
        await put_many(conn, queue, await conn.run(clock(queue)), range(MANY))
        first = Worker(mq)
        with monkeypatch.context() as patch:
            patch.setattr(simultaneous_schedules.SimultaneousSchedules, "take", lambda *a: first.stop() or take(*a))
            await first.serve()
        assert len(numbers) < MANY
        await Worker(mq, burst=True).serve()
    assert sorted(numbers) == [*range(MANY)]
