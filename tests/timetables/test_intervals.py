"""The intervals of a schedule's runs join across downtime, skipped runs and changes of its times."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise, permutations
from typing import Any

import pytest

from echomq import CatchUp, Cron, Dedup, EchoMQ, Every, admin, current_job
from echomq.protocol.discovery import clock
from echomq.protocol.keys import keys
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import aconnect

HOUR = timedelta(hours=1)
NOON = (datetime.now(UTC) + timedelta(days=3)).replace(hour=12, minute=0, second=0, microsecond=0)
TIMES: dict[str, dict[str, Any]] = {
    "daily": {"line": "0 12 * * *"},
    "later": {"line": "0 16 * * *"},
    "earlier": {"line": "0 8 * * *"},
    "hourly": {"line": "0 * * * *"},
    "another zone": {"line": "0 12 * * *", "tz": "Asia/Kolkata"},
    "a day off": {"line": "0 12 * * *", "exclude": NOON.date()},
    "a short period": {"hours": 2},
    "a long period": {"hours": 30},
    "anchored": {"hours": 24, "anchor": NOON + 3 * HOUR},
    "after_end": {"hours": 10, "after_end": True},
}


class Export:
    def __init__(self, mq: EchoMQ, url: str) -> None:
        self.mq, self.url, self.intervals = mq, url, list[tuple[datetime, datetime]]()
        self.job = mq.job(name="export")(lambda: self.intervals.append(current_job().interval))
        self.go_to(NOON - HOUR / 2)

    def go_to(self, at: datetime) -> None:
        self.mq.clock.advance(max(at - datetime.now(UTC) - self.mq.clock.ahead, timedelta()))

    def register(self, times: str, **more: Any) -> None:
        options = TIMES[times] | more | {"name": "n"}
        self.schedule = (
            self.job.cron(options.pop("line"), **options) if "line" in options else self.job.every(**options)
        )
        self.schedule.register()

    def run(self, count: int = 1) -> None:
        for _ in range(count):
            self.go_to(self.mq.schedule("n").preview(1)[0] + timedelta(seconds=1))
            self.mq.drain_blocking(raise_errors=True, concurrency=1)

    def gaps(self) -> list[float]:
        return [(start - end) / HOUR for (_, end), (start, _) in pairwise(self.intervals)]


@pytest.fixture
def export(server, queue: str) -> Iterator[Export]:
    with EchoMQ(server.url, default_queue=queue) as mq, mq.testing(server.url):
        yield Export(mq, server.url)


@pytest.mark.table
@pytest.mark.parametrize(
    ("old", "new"),
    [pytest.param(*pair, marks=() if pair[0] == "daily" else pytest.mark.slow) for pair in permutations(TIMES, 2)],
)
def test_run_intervals_stay_contiguous_after_a_schedule_change(export: Export, old: str, new: str) -> None:
    export.register(old)
    export.run()
    export.mq.clock.advance(hours=0.4 if old in ("hourly", "a short period") else 8.4)
    export.register(new)
    export.register(new)
    export.run(2)
    assert export.gaps() == [0, 0]


@pytest.mark.table
@pytest.mark.parametrize("last", ["daily", "hourly", "a short period"])
def test_run_intervals_stay_contiguous_after_several_changes_and_a_short_pause(export: Export, last: str) -> None:
    export.register("daily")
    export.run()
    export.mq.clock.advance(hours=8.4)
    for times in ("later", "a long period", "earlier"):
        export.register(times)
    export.register(last, **{"first_in": HOUR} if "period" in last else {})
    assert (export.schedule.pause(), export.schedule.resume()) == (True, True)
    export.run(2)
    assert export.gaps() == [0, 0]


@pytest.mark.parametrize(("catch_up", "gaps"), [("one", [0, 0]), ("skip", [24])])
def test_run_overdue_at_a_schedule_change_follows_the_catch_up_policy(
    export: Export, catch_up: str, gaps: list[int]
) -> None:
    export.register("daily")
    export.run()
    export.mq.clock.advance(hours=25)
    export.register("later", catch_up=catch_up)
    export.run()
    assert export.gaps() == gaps


@pytest.mark.parametrize(("hours_before", "hours_after", "gap"), [(1, 48, 28), (49, 0, 48)])
def test_long_pause_leaves_a_gap_between_run_intervals(
    export: Export, hours_before: int, hours_after: int, gap: int
) -> None:
    export.register("daily")
    export.run()
    export.schedule.pause()
    export.mq.clock.advance(hours=hours_before)
    export.register("later")
    export.mq.clock.advance(hours=hours_after)
    export.schedule.resume()
    export.run()
    assert export.gaps() == [gap]


def test_manual_run_interval_starts_at_the_last_run_of_the_old_schedule(export: Export) -> None:
    export.register("daily")
    export.run()
    export.mq.clock.advance(hours=8)
    export.register("later")
    export.schedule.run_now()
    export.run()
    assert [start for start, _ in export.intervals[1:]] == [NOON, NOON]


def test_replaced_schedule_that_never_ran_does_not_affect_the_first_interval(export: Export) -> None:
    export.register("daily")
    export.register("later")
    export.run()
    assert export.intervals == [(NOON - 20 * HOUR, NOON + 4 * HOUR)]


def test_run_intervals_stay_contiguous_when_a_schedule_is_renamed_and_retimed(export: Export) -> None:
    for name, hour, next_run in (("old", 12, NOON), ("new", 9, NOON + 21 * HOUR)):
        formerly = {"formerly": (export.mq.default_queue, "old")} if name == "new" else {}
        export.mq.job(name="export", schedule=Cron(f"0 {hour} * * *", name=name, **formerly))(export.job.function)
        export.mq.drain_blocking(schedules=True)
        export.go_to(next_run + HOUR / 60)
        export.mq.drain_blocking(schedules=True)
    assert export.gaps() == [0]


@pytest.mark.table
@pytest.mark.parametrize("times", ["daily", "a short period", "anchored"])
def test_run_after_downtime_covers_all_the_missed_time(export: Export, times: str) -> None:
    export.register(times)
    export.run()
    export.mq.clock.advance(days=3)
    export.mq.drain_blocking(raise_errors=True)
    export.run()
    assert export.gaps() == [0, 0]


@pytest.mark.parametrize("times", ["hourly", "a short period"])
def test_late_first_run_covers_its_own_period_and_the_missed_ones(export: Export, times: str) -> None:
    export.register(times)
    first = export.mq.schedule("n").preview(1)[0]
    export.mq.clock.advance(days=3)
    export.mq.drain_blocking(raise_errors=True)
    assert [start for start, _ in export.intervals] == [first - (HOUR if times == "hourly" else 2 * HOUR)]


@pytest.mark.table
@pytest.mark.parametrize("overlap", ["allow", "skip", "wait"])
@pytest.mark.parametrize("catch_up", ["skip", CatchUp.all(1)], ids=["skip", "all"])
def test_run_covers_one_period_with_another_catch_up(export: Export, catch_up: Any, overlap: str) -> None:
    export.register("daily", catch_up=catch_up, overlap=overlap)
    fire_without_running(export, days=3)
    export.mq.clock.advance(days=2)
    export.mq.drain_blocking(raise_errors=True)
    export.run()
    assert {end - start for start, end in export.intervals} == {24 * HOUR}


def fire_without_running(export: Export, days: int) -> None:
    """Let the daily schedule fire for some days, while its jobs stay in the queue."""

    async def fire() -> None:
        async with aconnect(export.url) as conn:
            await ScheduleRunner(queue, clock=export.mq.ahead_ms).fire(conn, await conn.run(clock(queue)))

    queue = export.job.queue
    for day in range(days):
        export.go_to(NOON + 24 * day * HOUR + timedelta(seconds=1))
        asyncio.run(fire())


@pytest.mark.table
@pytest.mark.parametrize("held_by", ["skip", "wait", "a key", "a key that replaces", "a paused lane"])
def test_run_covers_the_times_that_got_no_run_because_of_an_earlier_one(export: Export, held_by: str) -> None:
    sends: dict[str, Any] = {"a key": {"dedup": "k"}, "a key that replaces": {"dedup": Dedup("k", replace=True)}}
    job = export.job.options(lane="l", **sends.get(held_by, {}))
    job.cron("0 12 * * *", name="n", overlap=held_by if held_by in ("skip", "wait") else None).register()
    if held_by == "a paused lane":
        export.mq.lane("l").pause()
    fire_without_running(export, days=3)
    export.mq.lane("l").resume()
    export.mq.drain_blocking(raise_errors=True)
    export.run()
    assert len(export.intervals) < 4
    assert (export.intervals[0][0], set(export.gaps())) == (NOON - 24 * HOUR, {0})


def test_job_that_gets_a_runs_payload_by_its_key_is_the_only_one_to_cover_that_time(export: Export) -> None:
    job = export.job.options(dedup=Dedup("k", replace=True))
    job.cron("0 12 * * *", name="n").register()
    job.enqueue()
    fire_without_running(export, days=1)
    export.mq.drain_blocking(raise_errors=True)
    export.run()
    assert export.intervals == [(NOON - 24 * HOUR, NOON), (NOON, NOON + 24 * HOUR)]


def test_run_after_a_pause_of_the_queue_covers_that_pause(export: Export) -> None:
    export.register("daily")
    export.run()
    export.mq.run(admin.pause_queue(export.job.queue))
    fire_without_running(export, days=3)
    export.mq.run(admin.resume_queue(export.job.queue))
    export.mq.drain_blocking(raise_errors=True)
    assert export.intervals[1:] == [(NOON, NOON + 48 * HOUR)]


@pytest.mark.table
@pytest.mark.parametrize("times", ["daily", "a long period"])
@pytest.mark.parametrize(
    "limit", [{"end": NOON + HOUR}, {"max_runs": 1}, {"start": NOON + 99 * HOUR}], ids=lambda limit: next(iter(limit))
)
def test_intervals_join_across_a_time_that_a_limit_ruled_out(export: Export, times: str, limit: Any) -> None:
    export.register(times, **limit if "max_runs" in limit else {})
    export.run()
    export.register(times, **limit)
    export.mq.clock.advance(days=3)
    export.register(times)
    export.run()
    assert export.gaps() == [0]


def test_pause_that_an_earlier_release_ended_stays_uncovered(export: Export, server) -> None:
    export.register("daily")
    export.run()
    export.schedule.pause()
    export.mq.clock.advance(days=3)
    export.schedule.resume()
    with server.client() as raw:
        raw.execute("HDEL", f"{keys(export.job.queue).cron}:n", "first_interval")  # 0.12 doesn't write it
    export.run()
    assert export.gaps() == [72]


@pytest.mark.parametrize(("is_paused", "days"), [(False, 0), (True, 3)])
def test_manual_run_covers_missed_time_but_not_a_pause(export: Export, is_paused: bool, days: int) -> None:
    export.register("daily")
    export.run()
    export.register("daily", paused=is_paused)
    export.mq.clock.advance(days=3)
    export.schedule.run_now()
    export.mq.drain_blocking(raise_errors=True, concurrency=1)
    assert [start for start, _ in export.intervals[1:]] == [NOON + 24 * days * HOUR] * (1 if is_paused else 2)


def test_declared_schedule_covers_the_time_for_which_it_was_moving(export: Export) -> None:
    for name, formerly in (("old", False), ("new", (export.mq.default_queue, "old"))):
        export.mq.job(name="export", schedule=Every(days=1, name=name, formerly=formerly))(export.job.function)
        export.mq.drain_blocking(schedules=True)
        export.mq.clock.advance(days=3)
    assert export.gaps() == [0]


def test_shorter_first_in_brings_a_declared_schedule_forward(export: Export) -> None:
    for first_in in (7_000 * HOUR, HOUR):
        export.mq.job(name="export", schedule=Every(days=1, first_in=first_in))(export.job.function)
        export.mq.drain_blocking(schedules=True)
    export.mq.clock.advance(HOUR)
    export.mq.drain_blocking(schedules=True)
    assert len(export.intervals) == 1


def test_first_run_with_after_end_covers_one_period(export: Export) -> None:
    export.register("after_end")
    export.run()
    assert [end - start for start, end in export.intervals] == [10 * HOUR]


def test_first_run_covers_one_period_if_the_old_schedule_only_ran_by_hand(export: Export) -> None:
    export.register("after_end", first_in=HOUR)
    export.schedule.run_now()
    export.register("later")
    export.run()
    assert export.intervals[1:] == [(NOON - 20 * HOUR, NOON + 4 * HOUR)]
