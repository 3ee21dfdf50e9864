"""If only a schedule's zone changes, each date and time of day still gets one run."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import CatchUp, EchoMQ, current_job

WEST, EAST = "America/Bogota", "Asia/Tokyo"  # five hours behind UTC, and nine ahead
FIRST = datetime(datetime.now(UTC).year + 2, 3, 1, tzinfo=UTC)


class Digest:
    """A schedule whose runs note their local day of the month and time. It starts on the 1st, just after midnight."""

    def __init__(self, mq: EchoMQ) -> None:
        self.mq, self.runs = mq, list[str]()
        self.job = mq.job(name="digest")(lambda text="": self.runs.append(f"{current_job().slot:%d %H:%M}"))
        self.go_to(1, 0)

    def go_to(self, day: int, hour: int) -> None:
        at = FIRST + timedelta(days=day - 1, hours=hour, seconds=1)
        self.mq.clock.advance(max(at - datetime.now(UTC) - self.mq.clock.ahead, timedelta()))

    def register(self, tz: str, line: str = "0 9 * * *", *args: str, **options: Any) -> Any:
        return self.job.cron(line, name="n", tz=tz, **options).register(*args)

    def run_until(self, day: int, hour: int) -> list[str]:
        """Run each job when it is due, up to an hour of UTC."""
        end = FIRST + timedelta(days=day - 1, hours=hour)
        while (due := self.mq.schedule("n").info().next_run) and due <= end + timedelta(minutes=59):
            self.mq.clock.advance(max(due - datetime.now(UTC) - self.mq.clock.ahead, timedelta()))
            self.mq.drain_blocking(raise_errors=True, concurrency=1)
        self.go_to(day, hour)
        self.mq.drain_blocking(raise_errors=True, concurrency=1)
        return self.runs


@pytest.fixture
def digest(server, queue: str) -> Iterator[Digest]:
    with EchoMQ(server.url, default_queue=queue) as mq, mq.testing(server.url):
        yield Digest(mq)


THREE_DAYS = ["01 09:00", "02 09:00", "03 09:00"]


@pytest.mark.table
@pytest.mark.parametrize(("day", "hour"), [(1, 5), (1, 11), (2, 5)], ids=["before the first run", "after", "before"])
@pytest.mark.parametrize("tz", [WEST, EAST])
@pytest.mark.parametrize(
    "options", [{}, {"catch_up": "skip"}, {"jitter": 60}, {"exclude": FIRST.date() - timedelta(days=9)}], ids=repr
)
def test_each_date_gets_one_run(digest: Digest, options: Any, tz: str, day: int, hour: int) -> None:
    digest.register("UTC", **options)
    digest.run_until(day, hour)
    digest.register(tz, **options)
    assert digest.run_until(3, 20) == THREE_DAYS


@pytest.mark.parametrize(
    ("old", "new", "options"),
    [
        ("0 9 * * *", "0 9 1-31 * *", {}),
        ("FREQ=DAILY;BYHOUR=9;BYMINUTE=0", "FREQ=DAILY;BYMINUTE=0;BYHOUR=9", {"start": FIRST}),
    ],
)
def test_spelling_and_arguments_may_change_with_the_zone(digest: Digest, old: str, new: str, options: Any) -> None:
    digest.register("UTC", old, **options)
    digest.run_until(1, 11)
    digest.register(WEST, new, "other", **options)
    assert digest.run_until(3, 20) == THREE_DAYS


def test_other_times_in_another_zone_start_from_now(digest: Digest) -> None:
    digest.register("UTC")
    digest.go_to(1, 8)
    assert digest.register(WEST, "0 4 * * *").next_run == FIRST + timedelta(hours=9)


@pytest.mark.parametrize("tz", [WEST, EAST])
@pytest.mark.parametrize("catch_up", ["one", CatchUp.all(5)], ids=["one", "all"])
def test_overdue_run_is_not_lost_to_the_next_days(digest: Digest, tz: str, catch_up: Any) -> None:
    digest.register("UTC", catch_up=catch_up)
    digest.go_to(2, 5)
    assert digest.register(tz, catch_up=catch_up).dropped == 0
    assert digest.run_until(3, 20) == THREE_DAYS


def test_run_that_waits_for_its_jitter_moves_to_the_new_zone(digest: Digest) -> None:
    assert digest.register("UTC", jitter=80_000).next_run > FIRST + timedelta(hours=9)
    digest.mq.clock.advance(hours=9)
    assert digest.register(WEST, jitter=80_000).dropped == 0
    assert digest.mq.schedule("n").info().next_slot == FIRST + timedelta(hours=14)


def test_paused_schedule_does_not_repeat_a_date_when_it_is_resumed(digest: Digest) -> None:
    digest.register("UTC")
    digest.run_until(1, 11)
    digest.mq.schedule("n").pause()
    assert digest.register(WEST).next_run is None
    digest.mq.schedule("n").resume()
    assert digest.run_until(3, 20) == THREE_DAYS


@pytest.mark.parametrize("later", [{"exclude": FIRST.date() - timedelta(days=9)}, {"start": FIRST}], ids=repr)
def test_later_change_of_an_option_does_not_repeat_a_date(digest: Digest, later: Any) -> None:
    digest.register("UTC")
    digest.run_until(1, 11)
    digest.register(WEST)
    digest.register(WEST, **later)
    assert digest.run_until(3, 20) == THREE_DAYS


def test_later_change_of_the_times_applies_at_once(digest: Digest) -> None:
    digest.register("UTC")
    digest.register(WEST)
    assert digest.register(WEST, "30 * * * *").next_run == FIRST + timedelta(minutes=30)


def test_finished_schedule_does_not_repeat_its_last_date(digest: Digest) -> None:
    end = FIRST + timedelta(hours=20)
    digest.register("UTC", end=end)
    digest.run_until(1, 11)
    assert [digest.register(WEST, end=end).next_run for _ in range(2)] == [None, None]


def test_changing_the_zone_back_restores_the_next_run(digest: Digest) -> None:
    digest.register("UTC", "0 9,12 * * *")
    digest.run_until(1, 11)
    digest.register(WEST, "0 9,12 * * *")
    assert digest.register("UTC", "0 9,12 * * *").next_run == FIRST + timedelta(hours=12)


@pytest.mark.parametrize(
    ("tz", "runs"),
    [(WEST, ["01 09:00", "01 17:00", "02 09:00"]), (EAST, ["01 09:00", "02 09:00", "02 17:00"])],
    ids=["all of them", "except one that would precede the last run"],
)
def test_several_runs_a_day_go_on_from_the_next_one(digest: Digest, tz: str, runs: list[str]) -> None:
    digest.register("UTC", "0 9,17 * * *")
    digest.run_until(1, 11)
    digest.register(tz, "0 9,17 * * *")
    assert digest.run_until(2, 15) == runs


@pytest.mark.parametrize("tz", [WEST, EAST])
@pytest.mark.parametrize("line", ["0 * * * *", "0 * * 2,3 *", "FREQ=HOURLY"])
def test_hourly_line_just_goes_on(digest: Digest, line: str, tz: str) -> None:
    digest.register("UTC", line)
    assert digest.register(tz, line).next_run == FIRST + timedelta(hours=1)


def test_zone_with_the_same_offsets_keeps_an_overdue_run(digest: Digest) -> None:
    digest.register("Europe/Berlin")
    digest.go_to(1, 11)
    assert digest.register("Europe/Paris").kept
