"""Firing the `cron` registry on a real server: every slot once, with its own instant, whoever fires and how late."""

from __future__ import annotations

import asyncio
import json
import logging
from random import Random
from typing import Any

import pytest

from echomq.identity.minter import mint
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecords
from echomq.protocol.verbs import cron
from echomq.runtime import Pump
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

HOUR = 3_600_000
TEMPLATE = b'{"v":1,"job":"j","args":[],"kwargs":{}}'
NOTHING = ScheduleRecords(0, None, None)


def hourly(**more: Any) -> ScheduleDefinition:
    return ScheduleDefinition(TEMPLATE, **{"every_ms": HOUR, "overlap": "allow", "start_ms": 0, **more})


async def put(conn: Any, scene: ConsumerScene, definition: ScheduleDefinition, slot_ms: int, name: str = "n") -> None:
    assert await conn.run(cron.put(scene.queue, name, definition, NOTHING, slot_ms=slot_ms, due_ms=slot_ms))


def slots(scene: ConsumerScene) -> list[int]:
    """The slots of the jobs that wait, in mint order."""
    ids = [each.decode() for each in scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)]
    return [json.loads(scene.row(each)["payload"])["slot_ms"] for each in ids]


def stored(scene: ConsumerScene, field: str, name: str = "n") -> int:
    return int(scene.raw.execute("HGET", scene.key(f"cron:{name}"), field))


@pytest.mark.parametrize("line", [None, "0 * * * *"])
@pytest.mark.parametrize(
    ("policy", "limit", "expected"),
    [("skip", None, []), ("one", None, [4]), ("all", 3, [2, 3, 4]), ("all", 9, [0, 1, 2, 3, 4])],
)
async def test_missed_runs_follow_the_catch_up_policy(
    scene: ConsumerScene, line: str | None, policy: str, limit: int | None, expected: list[int]
) -> None:
    now = scene.raw.now_ms()
    first = now // HOUR * HOUR - 5 * HOUR
    what = {"every_ms": None, "line": line, "tz": "UTC"} if line else {}
    definition = hourly(catch_up=policy, catch_up_limit=limit, **what)
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, definition, first)
        at = first + 4 * HOUR + HOUR // 2
        assert await ScheduleRunner(scene.queue).fire(conn, at) == 1
        assert await ScheduleRunner(scene.queue).fire(conn, at) == 0
    assert slots(scene) == [first + n * HOUR for n in expected]
    assert stored(scene, "slot_ms") == first + 5 * HOUR


async def test_half_second_schedule_keeps_exact_times_when_fired_late(scene: ConsumerScene) -> None:
    random, first = Random(5), scene.raw.now_ms() - 110_000
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(every_ms=500, catch_up="all", catch_up_limit=100), first)
        schedules, at = ScheduleRunner(scene.queue), first
        while at < first + 199 * 500:
            at += random.randrange(50, 2_500)
            await schedules.fire(conn, at)
    found = slots(scene)
    assert len(found) >= 200
    assert found == [first + n * 500 for n in range(len(found))]


async def test_clock_stepping_back_fires_no_run_twice(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() // HOUR * HOUR - 9 * HOUR
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), first)
        for hours in (1, 3, 2, 0, 3, 1, 4):
            await ScheduleRunner(scene.queue).fire(conn, first + hours * HOUR)
    assert slots(scene) == [first + n * HOUR for n in (1, 3, 4)]


async def test_jitter_shifts_the_due_time_but_not_the_scheduled_time(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() // HOUR * HOUR - 30 * HOUR
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(jitter_ms=HOUR // 2), first)
        offsets = set()
        for n in range(1, 12):
            await ScheduleRunner(scene.queue).fire(conn, first + n * HOUR - 1)
            score = int(scene.raw.execute("ZSCORE", scene.key("cron"), "n"))
            assert stored(scene, "slot_ms") == first + n * HOUR
            assert 0 <= score - first - n * HOUR <= HOUR // 2
            offsets.add(score % HOUR)
    assert len(offsets) > 5
    assert slots(scene) == [first + n * HOUR for n in range(11)]


async def test_fast_host_clock_does_not_fire_a_schedule_early(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), scene.raw.now_ms() + HOUR // 2)
        assert await ScheduleRunner(scene.queue).fire(conn, scene.raw.now_ms() + 9 * HOUR) == 0
    assert scene.size("pending") == 0


async def test_concurrent_runners_fire_each_run_once(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() // HOUR * HOUR - 40 * HOUR
    pumps = [(await aconnect(scene.server.url), ScheduleRunner(scene.queue)) for _ in range(4)]
    await put(pumps[0][0], scene, hourly(), first)
    for n in range(20):
        await asyncio.gather(*(each.fire(conn, first + n * HOUR) for conn, each in pumps))
    for conn, _ in pumps:
        await conn.close()
    assert slots(scene) == [first + n * HOUR for n in range(20)]


async def test_schedule_changed_between_read_and_fire_is_read_again(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() - 5

    def meddling() -> str:
        scene.raw.execute("HSET", scene.key("cron:n"), "template", TEMPLATE.replace(b'"j"', b'"k"'))
        return mint()

    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), first)
        assert await ScheduleRunner(scene.queue, meddling).fire(conn, scene.raw.now_ms()) == 1
        assert scene.size("pending") == 0
        assert await ScheduleRunner(scene.queue).fire(conn, scene.raw.now_ms()) == 1
    (job_id,) = scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)
    assert json.loads(scene.row(job_id.decode())["payload"]) == {
        "v": 1, "job": "k", "args": [], "kwargs": {}, "since_ms": first - 3_600_000, "slot_ms": first,
    }  # fmt: skip


async def test_fire_mints_a_new_id_after_a_collision(scene: ConsumerScene) -> None:
    (taken,) = scene.enqueue(payload='{"slot_ms":0}')
    ids = iter([taken, mint()])
    first = scene.raw.now_ms() - 5
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), first)
        assert await ScheduleRunner(scene.queue, lambda: next(ids)).fire(conn, scene.raw.now_ms()) == 1
    assert slots(scene) == [0, first]


@pytest.mark.parametrize("template", [b"\x83m\0\xff", b'{"v":2,"job":"j"}', b"{}", b'["v"]', b"", b'{"v":1,"job":5}'])
async def test_non_envelope_template_is_enqueued_unchanged(scene: ConsumerScene, template: bytes) -> None:
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), scene.raw.now_ms() - 5)
        scene.raw.execute("HSET", scene.key("cron:n"), "template", template)
        scene.recur("m", HOUR, scene.raw.now_ms() - 5)
        scene.raw.execute("HSET", scene.key("repeat:m"), "template", template)
        assert await ScheduleRunner(scene.queue).fire(conn, scene.raw.now_ms()) == 2
    ids = scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)
    payloads = {scene.raw.execute("HGET", scene.key(f"job:{each.decode()}"), "payload") for each in ids}
    assert (len(ids), payloads) == (2, {template})


async def test_repeat_run_carries_the_latest_due_scheduled_time(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    first = now - 10_500
    scene.recur("r", 1_000, first, template=' {"v": 1, "job": "j", "more": [1]} \n')
    async with aconnect(scene.server.url) as conn:
        assert await ScheduleRunner(scene.queue).fire(conn, now) == 1
    assert slots(scene) == [first + 10_000]


async def test_expiry_counts_from_the_scheduled_time(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() - 5
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(expires_in_ms=60_000), first)
        await ScheduleRunner(scene.queue).fire(conn, scene.raw.now_ms())
    (job_id,) = scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)
    assert json.loads(scene.row(job_id.decode())["payload"])["expires_ms"] == first + 60_000


async def test_broken_schedules_are_logged_once_and_do_not_block_others(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    now = scene.raw.now_ms()
    schedules = ScheduleRunner(scene.queue)
    async with aconnect(scene.server.url) as conn:
        caplog.clear()  # a process's first connect warns that this server keeps nothing on disk
        await put(conn, scene, ScheduleDefinition(TEMPLATE, line="0 * * * *", tz="Mars/Phobos"), now - HOUR, "zoneless")
        await put(conn, scene, hourly(), now - 5, "good")
        scene.raw.execute("HSET", scene.key("cron:alien"), "spec", "every now and then")
        scene.raw.execute("ZADD", scene.key("cron"), 1, "alien")
        with caplog.at_level(logging.ERROR, "echomq"):
            assert await schedules.fire(conn, now) == 2
            assert await schedules.fire(conn, now) == 0
    messages = [each.getMessage() for each in caplog.records]
    assert len(messages) == 2
    assert any(
        "'zoneless' could not create its job: tz 'Mars/Phobos' is not an IANA time zone" in each for each in messages
    )
    assert any("'alien' has stopped running, because its stored definition is unreadable" in each for each in messages)
    assert scene.size("pending") == 1
    # A host that knows the zone may fire it; the alien waits for its owner.
    assert int(scene.raw.execute("ZSCORE", scene.key("cron"), "zoneless")) == now - HOUR
    assert scene.raw.execute("ZSCORE", scene.key("cron"), "alien") == b"inf"


async def test_schedules_due_on_a_full_server_are_logged_once_and_fire_when_it_has_room(
    start_server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    with ConsumerScene(start_server(), queue) as scene:
        slot, schedules = scene.raw.now_ms() - 5, ScheduleRunner(queue)
        async with aconnect(scene.server.url) as conn:
            await put(conn, scene, hourly(), slot, "report")
            scene.recur("poll", HOUR, slot, template=TEMPLATE.decode())

            scene.raw.execute("CONFIG", "SET", "maxmemory", 1)
            while_full = [await schedules.fire(conn, slot) for _ in range(2)]
            scene.raw.execute("CONFIG", "SET", "maxmemory", 0)
            afterwards = [await schedules.fire(conn, slot) for _ in range(2)]

        assert (while_full, afterwards) == ([0, 0], [2, 0])
        assert slots(scene) == [slot, slot]
    for name in ("'report'", "'poll'"):
        (record,) = [record for record in caplog.records if name in record.getMessage()]
        assert record.levelno == logging.ERROR
        assert "maxmemory" in record.getMessage()


@pytest.mark.slow
async def test_hundreds_of_broken_schedules_do_not_block_a_valid_one(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    async with aconnect(scene.server.url) as conn:
        for n in range(250):
            what = ScheduleDefinition(TEMPLATE, line="0 * * * *", tz="Mars/Phobos")
            await put(conn, scene, what, now - HOUR + n, f"zoneless {n}")
        await put(conn, scene, hourly(), now - 5, "good")
        schedules = ScheduleRunner(scene.queue)
        assert [await schedules.fire(conn, now) for _ in range(4)] == [0, 0, 1, 0]
    assert slots(scene) == [now - 5]


@pytest.mark.parametrize("line", ["99 * * * *", "0 0 30 2 *", "", "@daily", "every noon", "*" * 5_000])
async def test_invalid_or_impossible_cron_line_disables_the_schedule(scene: ConsumerScene, line: str) -> None:
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, ScheduleDefinition(TEMPLATE, line="0 * * * *", tz="UTC"), scene.raw.now_ms() - 5)
        scene.raw.execute("HSET", scene.key("cron:n"), "line", line)
        await ScheduleRunner(scene.queue).fire(conn, scene.raw.now_ms())
    parked = line != "@daily"
    assert (scene.raw.execute("ZSCORE", scene.key("cron"), "n") == b"inf") is parked
    assert scene.size("pending") == (0 if parked else 1)


async def test_pump_fires_a_due_schedule_once(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), now - 5)
    pump = Pump(scene.dial, scene.queue)
    await pump.beat()
    await pump.beat()
    await pump.stop()
    assert slots(scene) == [now - 5]


async def test_idle_consumer_fires_a_schedule_on_time_without_a_beat(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=HOUR) as consumer:
        await consumer.parked.next()
        slot = scene.raw.now_ms() + 500
        async with aconnect(scene.server.url) as conn:
            await put(conn, scene, hourly(), slot)
        await until(lambda: scene.seen, "the occurrence")
        assert json.loads(scene.seen[0].payload)["slot_ms"] == slot
        assert stored(scene, "last_late_ms") <= scene.raw.now_ms() - slot
        await until(lambda: consumer.next_run_ms == slot + HOUR, "the next run")


@pytest.mark.usefixtures("no_timed_commands")
async def test_paused_schedule_adds_no_calls_to_an_idle_consumer(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(), scene.raw.now_ms() - 5)
        await conn.run(cron.pause(scene.queue, "n"))
    async with scene.consuming(beat_ms=200) as consumer:
        await consumer.beat()
        await consumer._chores.join()
        before, beats = scene.transitions(), consumer.beats.count
        await consumer.beats.next(3)
        after, beats = scene.transitions(), consumer.beats.count - beats
    assert consumer.next_run_ms is None
    assert after - before <= 3 * beats
    assert scene.size("pending") == 0


async def test_long_catch_up_fires_in_batches(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() // HOUR * HOUR - 200 * HOUR
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(catch_up="all", catch_up_limit=130), first)
        for total in (25, 50, 75, 100, 125, 130, 130):
            await ScheduleRunner(scene.queue).fire(conn, first + 149 * HOUR)
            assert scene.size("pending") == total
    assert slots(scene) == [first + n * HOUR for n in range(20, 150)]


async def test_schedule_with_after_end_set_fires_its_next_run_without_polling(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=60_000), aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(every_ms=5, after_end=True, max_runs=20), scene.raw.now_ms())
        await until(lambda: scene.completed() == 20, "all runs")  # polling for their ends would take 100 s


async def test_repeat_schedule_recovers_after_a_forward_clock_jump_is_corrected(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() - 5
    leapt = first + 9 * HOUR
    scene.recur("n", HOUR, leapt + HOUR, template=TEMPLATE.decode())
    scene.raw.execute("HSET", scene.key("repeat:n"), "gap", f"{first} {leapt}", "last_run_ms", leapt)
    async with scene.consuming(beat_ms=60_000):
        await until(lambda: scene.seen, "the occurrence")
    assert json.loads(scene.seen[0].payload)["slot_ms"] == first
    assert scene.raw.execute("HGET", scene.key("repeat:n"), "ran_ahead") == f"{leapt} {leapt}".encode()


async def test_late_repeat_schedule_records_the_missed_span_and_skips_times_that_already_ran(
    scene: ConsumerScene,
) -> None:
    now = scene.raw.now_ms()
    for name in "ab":
        scene.recur(name, HOUR, now - 3 * HOUR, template=TEMPLATE.decode())
    scene.raw.execute("HSET", scene.key("repeat:b"), "ran_ahead", f"1 2,{now} {now}")
    async with aconnect(scene.server.url) as conn:
        assert await ScheduleRunner(scene.queue).fire(conn, now) == 2
    assert slots(scene) == [now]
    assert scene.raw.execute("HGET", scene.key("repeat:a"), "gap") == f"{now - 3 * HOUR} {now}".encode()


async def test_long_catch_up_counts_every_run_skipped_for_overlap(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    async with aconnect(scene.server.url) as conn:
        await put(conn, scene, hourly(catch_up="all", catch_up_limit=1_000, overlap="skip"), now - 999 * HOUR)
        await ScheduleRunner(scene.queue).fire(conn, now)
    assert (scene.size("pending"), stored(scene, "skipped"), stored(scene, "slot_ms")) == (1, 999, now + HOUR)
