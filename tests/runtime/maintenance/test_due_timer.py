"""Timed work starts when its time has come by the server's clock, and one parked consumer keeps that time."""

from __future__ import annotations

import asyncio
import math
from typing import Any

import pytest

from echomq import jobs
from echomq.identity.minter import minter
from echomq.protocol.backoff import Fixed
from echomq.protocol.replies import Claimed, Claims
from echomq.runtime import Later
from echomq.runtime.consumer.fetcher import Fetcher
from echomq.runtime.maintenance.dead_retention import RETAIN_BEATS
from echomq.runtime.maintenance.due_timer import DueTimer
from echomq.wire import connect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000
HOUR = 60 * MINUTE


class Hold:
    """A handler that keeps its jobs active until it is let go."""

    def __init__(self) -> None:
        self.go = asyncio.Event()
        self.busy: list[str] = []

    async def __call__(self, job: Claimed) -> None:
        self.busy.append(job.id)
        await self.go.wait()


async def test_idle_consumer_starts_scheduled_jobs_when_due_and_never_early(scene: ConsumerScene) -> None:
    base = scene.raw.now_ms()
    runs: dict[str, int] = {}

    async def handler(job: Claimed) -> None:
        runs[job.id] = scene.raw.now_ms()

    async with scene.consuming(handler, beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        due = {scene.schedule(base + 100 + 37 * n): base + 100 + 37 * n for n in range(10)}
        await until(lambda: consumer.tally.completed == 10)
    assert all(runs[job_id] >= due[job_id] for job_id in due), "started early"


async def test_earlier_job_wakes_the_consumer(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        scene.schedule(scene.raw.now_ms() + MINUTE)
        await until(lambda: consumer.next_run_ms is not None)
        early = scene.schedule(scene.raw.now_ms() + 100)
        await until(lambda: consumer.tally.completed == 1)
    assert [job.id for job in scene.seen] == [early]


async def test_retried_and_snoozed_jobs_run_again_without_a_beat(scene: ConsumerScene) -> None:
    scene.enqueue()

    async def handler(job: Claimed) -> object:
        if job.attempts == 1:
            raise ValueError
        return Later(50) if job.attempts == 2 else None

    async with scene.consuming(handler, beat_ms=MINUTE, retry_delay=Fixed(50)) as consumer:
        await until(lambda: consumer.tally.completed == 1)


async def test_overdue_jobs_are_promoted_in_batches_at_startup(scene: ConsumerScene) -> None:
    now = scene.raw.now_ms()
    for number in range(25):
        scene.schedule(now - 1_000 + number, token=False)
    async with scene.consuming(beat_ms=MINUTE, concurrency=3, promote_batch=4) as consumer:
        await until(lambda: consumer.tally.completed == 25)


async def test_claims_overlap_a_promotion_but_only_one_promotion_is_in_flight(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Fetcher.send
    under_way: set[tuple[int, int]] = set()

    def noting(fetcher: Fetcher, *args: Any, **options: Any) -> object:
        trip = send(fetcher, *args, **options)
        if fetcher.timer.next_ms is not None:
            under_way.add((len(fetcher.under_way), sum(each.promotes_ms is not None for each in fetcher.under_way)))
        assert fetcher._slots.used <= 16
        return trip

    monkeypatch.setattr(Fetcher, "send", noting)
    now = scene.raw.now_ms()
    ids = [scene.schedule(now - 1_000, token=False) for _ in range(400)]
    later = scene.schedule(now + 500, token=False)
    async with scene.consuming(beat_ms=MINUTE, concurrency=16, promote_batch=16) as consumer:
        await until(lambda: consumer.tally.completed == 401)
        assert consumer.degraded.count == 0
    assert sorted(job.id for job in scene.seen) == sorted([*ids, later])
    assert max(under_way) == (2, 1), "two round trips, one promotion"


async def test_due_and_stalled_jobs_run_during_an_endless_backlog(scene: ConsumerScene) -> None:
    async def refill(job: Claimed) -> None:
        scene.seen.append(job)
        scene.enqueue(token=False)

    scene.enqueue(count=100, token=False)
    async with scene.consuming(refill, concurrency=20, beat_ms=20):
        await until(lambda: scene.seen)
        timed, lapsed = minter.mint_many(2)
        for job_id, state, place in ((timed, "scheduled", "schedule"), (lapsed, "active", "active")):
            scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "state", state, "attempts", "1", "payload", "x")
            scene.raw.execute("ZADD", scene.key(place), scene.raw.now_ms() + 50, job_id)
        await until(lambda: {timed, lapsed} <= {job.id for job in scene.seen}, "both, though the backlog never ends")


async def test_schedule_fires_at_fixed_intervals_without_a_beat(scene: ConsumerScene) -> None:
    first = scene.raw.now_ms() + 100
    scene.recur("tick", 100, first)
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed >= 5)
    assert len({job.id for job in scene.seen}) == len(scene.seen)
    assert {job.payload for job in scene.seen} == {b"r"}
    score = int(scene.raw.execute("ZSCORE", scene.key("repeat"), "tick"))
    assert (score - first) % 100 == 0
    assert len(scene.seen) <= (score - first) // 100


async def test_full_consumer_keeps_firing_schedules(scene: ConsumerScene) -> None:
    """Nobody else is there to do it, and a slot that is missed is missed for good."""
    scene.enqueue("first")
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        if job.payload == b"first":
            await go.wait()

    async with scene.consuming(handler, beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.in_hand == 1)
        first = scene.raw.now_ms()
        scene.recur("tick", 50, first)
        # It hears of it by its beat: a wake needs a free slot.
        await consumer.beat()
        await until(lambda: scene.size("pending") >= 5)
        fired = scene.size("pending")
        score = int(scene.raw.execute("ZSCORE", scene.key("repeat"), "tick"))
        go.set()
        assert fired <= (score - first) // 50 + 1


async def test_unreadable_schedule_does_not_block_other_schedules_or_jobs(scene: ConsumerScene, caplog) -> None:
    now = scene.raw.now_ms()
    scene.raw.execute("HSET", scene.key("repeat:broken"), "every_ms", "often", "template", "x")
    scene.raw.execute("ZADD", scene.key("repeat"), now - MINUTE, "broken")
    scene.recur("tick", 100, now + 50)
    async with scene.consuming(beat_ms=20) as consumer:
        await until(lambda: consumer.tally.completed >= 5)
        scene.schedule(scene.raw.now_ms() + 20)
        await until(lambda: any(job.payload == b"x" for job in scene.seen))
    assert len([r for r in caplog.records if "broken" in r.getMessage()]) == 1


async def test_due_schedule_causes_no_busy_loop_with_pump_disabled(scene: ConsumerScene) -> None:
    scene.recur("tick", 100, scene.raw.now_ms())
    async with scene.consuming(beat_ms=MINUTE, pump=False) as consumer:
        await consumer.parked.reach(1)
        before = scene.transitions()
        for _ in range(5):
            await consumer.beat()
        assert scene.transitions() - before <= 5 * 4
    assert scene.size("repeat") == 1


async def test_due_schedule_does_not_hide_a_scheduled_job_with_pump_disabled(scene: ConsumerScene) -> None:
    now_ms = scene.raw.now_ms()
    scene.recur("tick", 100, now_ms)
    async with scene.consuming(beat_ms=MINUTE, pump=False) as consumer:
        with connect(scene.server.url) as conn:
            conn.run(jobs.enqueue_at(scene.queue, conn.mint(), b"x", at_ms=now_ms + 9 * MINUTE))
        await until(lambda: consumer.next_run_ms == now_ms + 9 * MINUTE)


def timer_for(due_ms: int) -> DueTimer:
    """Return the timer of a consumer that started when both clocks showed 0."""
    timer = DueTimer()
    timer.learn(Claims((), None, 0, due_ms), 0, 0)
    return timer


def test_only_one_of_many_idle_consumers_keeps_the_timer() -> None:
    """`bench/idle.py` counts the calls that this saves."""
    timers = [timer_for(1_000) for _ in range(12)]
    for second in range(1, 5):
        now_ms = second * 1_000
        woken = [each for each in timers if each.fires_at() is not None]
        assert woken == (timers if second == 1 else timers[:1])
        for timer in woken:
            assert timer.fires_at() == second
            is_first = timer is woken[0]
            timer.learn(Claims((), None, now_ms, now_ms + 1_000), second, second)
            timer.note_promotion(now_ms, moved=is_first, claimed=is_first)
            if is_first:
                assert not timer.note_work(is_full=False), "with a free slot it wakes no other"
            timer.note_parking()


def test_only_the_timer_owner_hands_off_and_only_once_per_busy_period() -> None:
    timer = timer_for(1_000)
    timer.on_duty = False
    assert not timer.note_work(is_full=True)
    for _ in range(2):
        timer.note_parking()
        assert timer.on_duty, "it has parked after work"
        assert [timer.note_work(is_full=True) for _ in range(3)] == [True, False, False]


async def test_consumer_that_loses_the_promotion_race_drops_its_timer_until_woken(scene: ConsumerScene) -> None:
    later_ms = scene.raw.now_ms() + HOUR
    scene.schedule(later_ms, token=False)
    async with scene.consuming(beat_ms=HOUR) as consumer:
        await consumer.parked.reach(1)
        timer = consumer._fetcher.timer
        assert timer.fires_at() is not None
        timer.next_ms = later_ms - 2 * HOUR  # the due time of a job that another consumer has taken since
        consumer._nudge.set()
        await until(lambda: timer.next_ms == later_ms)
        assert timer.fires_at() is None
        scene.raw.execute("LPUSH", scene.key("wake"), "1")
        await until(lambda: timer.fires_at() is not None)


async def test_full_consumer_hands_off_the_timer(scene: ConsumerScene) -> None:
    hold = Hold()
    async with scene.consuming(hold, beat_ms=HOUR) as first:
        await first.parked.reach(1)
        scene.schedule(due_ms := scene.raw.now_ms() + HOUR)
        await until(lambda: first.next_run_ms is not None)
        async with scene.consuming(beat_ms=HOUR) as other:
            await until(lambda: other.next_run_ms is not None)
            other._fetcher.timer.on_duty = False
            # Without a wake, so that only the hand-over can wake the other one.
            scene.enqueue(token=False)
            await first.beat()
            await until(lambda: hold.busy and other._fetcher.timer.fires_at() is not None)
            assert other.next_run_ms == due_ms
            hold.go.set()


async def test_consumer_takes_over_the_timer_one_beat_after_its_owner_dies(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE) as other:
        await other.parked.reach(1)
        # As after the death of the one on duty: nobody keeps the time, and nobody tells of what is scheduled.
        other._fetcher.timer.on_duty = False
        base = scene.raw.now_ms()
        for number in range(8):
            scene.schedule(base + 200 * number, token=False)
        await other.beat()
        beats = other.beats.count
        await until(lambda: len(scene.seen) == 8)
        assert other.beats.count == beats


async def test_full_consumer_promotes_overdue_jobs_at_its_beat_when_the_timer_has_no_owner(
    scene: ConsumerScene,
) -> None:
    hold = Hold()
    async with scene.consuming(hold, beat_ms=MINUTE) as full:
        scene.enqueue()
        await until(lambda: hold.busy)
        full._fetcher.timer.on_duty = False
        async with scene.consuming(beat_ms=MINUTE) as other:
            await other.parked.reach(1)
            timed = scene.schedule(scene.raw.now_ms() - 1, token=False)
            await full.beat()
            await until(lambda: scene.seen)
            hold.go.set()
    assert [job.id for job in scene.seen] == [timed]


@pytest.mark.usefixtures("no_timed_commands")
async def test_an_idle_beat_costs_two_commands(scene: ConsumerScene) -> None:
    def spent() -> int:
        calls = scene.calls()
        return scene.transitions() + sum(calls.get(name, 0) for name in ("blpop", "lpush", "ltrim", "hgetall"))

    scene.schedule(scene.raw.now_ms() + HOUR)
    async with scene.consuming(beat_ms=20) as consumer:
        await consumer.beats.next()
        await consumer._chores.join()
        before, beats = spent(), consumer.beats.count
        await consumer.beats.next(20)
        after = spent()
        beats = consumer.beats.count - beats
    looks = 1 + math.ceil(beats / RETAIN_BEATS)  # into the dead jobs, beside the beats: the first may be still to come
    assert after - before <= 2 * (beats + 1) + looks


async def test_stop_while_firing_schedules_does_not_wait_out_the_grace_period(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    firing, go_on = asyncio.Event(), asyncio.Event()

    async def fire(*_: object) -> int:
        firing.set()
        await go_on.wait()
        return 1

    monkeypatch.setattr("echomq.runtime.schedule_firing.schedule_runner.ScheduleRunner.fire", fire)
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        scene.recur("tick", MINUTE, scene.raw.now_ms())
        await firing.wait()
        go_on.set()
        await consumer.stop(10 * MINUTE)
