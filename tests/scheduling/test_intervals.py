"""The intervals of a schedule's runs join when its times change."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise, permutations
from typing import Any

import pytest

from echomq import Cron, EchoMQ, current_job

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
    def __init__(self, mq: EchoMQ) -> None:
        self.mq, self.intervals = mq, list[tuple[datetime, datetime]]()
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
        yield Export(mq)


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
