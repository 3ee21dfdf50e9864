"""The forms of `exclude`, and how far calendars are read."""

from __future__ import annotations

import asyncio
from datetime import UTC, date, datetime
from typing import Any

import pytest
from holidays import country_holidays

from echomq import Cron, Every, InvalidInputError
from echomq.app.schedules.preview import read_calendars
from echomq.timetables.exclude_option import parse_exclude, with_calendars
from echomq.timetables.exclusions import last_calendar_day

START = datetime(2090, 12, 23, 15, tzinfo=UTC)  # Sunday the 24th begins in Tokyo
EVE, BOXING_DAY = date(2090, 12, 24), date(2090, 12, 26)


@pytest.mark.parametrize(
    ("exclude", "days"),
    [
        (EVE, [25, 26, 27]),
        ("2090-12-25", [24, 26, 27]),
        ((EVE, BOXING_DAY), [27, 28, 29]),
        ([EVE, BOXING_DAY], [25, 27, 28]),
        ((EVE, date.max), []),
        ("* * * * sun,tue", [25, 27, 28]),
        (country_holidays("DE"), [24, 27, 28]),
        ([lambda day: day > EVE and day.day % 2, {EVE}], [26, 28, 30]),
    ],
)
def test_excluded_days_use_the_time_zone_of_the_schedule(exclude: Any, days: list[int]) -> None:
    options: Any = {"tz": "Asia/Tokyo", "start": START.replace(day=22), "exclude": exclude}
    for schedule in (Cron("@daily", **options), Every(days=1, **options)):
        assert [at.day for at in schedule.preview(4)] == [23, *days]


def test_exclude_accepts_an_empty_list_and_a_range_starting_at_the_minimum_date() -> None:
    assert Every(days=1, exclude=[]).timing.definition.is_plain
    assert Cron("@daily", exclude=(date.min, date(2025, 1, 1))).preview(1)


def test_exclude_function_is_stored_as_a_compact_two_year_calendar_unchanged_a_day_later() -> None:
    timing = Cron("@daily", exclude=lambda day: day.weekday() > 4).timing
    now_ms = int(START.timestamp()) * 1_000
    stored = read_calendars(timing, now_ms).definition.exclude
    assert len(stored) < 220
    assert last_calendar_day(stored) == date(2093, 1, 8)
    assert read_calendars(timing, now_ms + 86_400_000).definition.exclude == stored


@pytest.mark.parametrize("month", [1, 2, 12])
def test_holidays_object_is_stored_like_an_equivalent_callable(month: int) -> None:
    def stored(exclude: Any) -> str:
        now_ms = int(START.replace(month=month).timestamp()) * 1_000
        return read_calendars(Cron("@daily", exclude=exclude).timing, now_ms).definition.exclude

    calendar = country_holidays("US") + country_holidays("DE")
    before = stored(calendar)
    assert before == stored(lambda day: day in calendar)
    calendar[EVE] = "Christmas Eve"
    assert before != stored(calendar) == stored(lambda day: day in calendar)


def test_callable_exclude_is_evaluated_ahead_until_a_run_is_allowed() -> None:
    schedule = Cron("@yearly", start=START, exclude=lambda day: day.year % 5)
    assert [at.year for at in schedule.preview(3)] == [2095, 2100, 2105]


def test_next_run_is_found_after_years_of_excluded_runs() -> None:
    schedule = Cron(["*/20 * * * *", "1 0 29 2 *"], start=START, exclude=["*/20 * * * *"])
    assert schedule.preview(1) == [datetime(2092, 2, 29, 0, 1, tzinfo=UTC)]


@pytest.mark.parametrize(
    ("exclude", "message"),
    [
        ((BOXING_DAY, EVE), "ends before it starts"),
        (START, r"pass a .date\(\)"),
        ("2090-02-30", "is not a valid date"),
        ("weekends", "sat,sun"),
        ([5], "not int"),
        (iter([EVE]), "or a list of these"),
        (asyncio.sleep, "cannot be an async function"),
        (lambda: True, "raised TypeError"),
        ("* * * 1 *", "removes every scheduled time"),
        (lambda day: True, "removes every scheduled time"),
    ],
)
def test_invalid_exclude_value_is_rejected(exclude: Any, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        Cron("@yearly", exclude=exclude).preview(1)


@pytest.mark.parametrize(
    ("line", "exclude"),
    [
        ("*/5 * * * *", "*/5 * * * *"),
        ("30 2 * * *", "* 2 * * *"),
        ("0 9,17 * * mon", ["* 9 * * 1-5", "* 17 * * *"]),
    ],
)
def test_cron_line_fully_covered_by_exclusions_is_rejected(line: str, exclude: str | list[str]) -> None:
    with pytest.raises(InvalidInputError, match="removes every scheduled time"):
        Cron(line, exclude=exclude, tz="Europe/Berlin")
    assert Cron([line, "1 12 * * *"], exclude=exclude).preview(1)[0].hour == 12


def test_mutating_a_holidays_object_takes_effect_on_the_next_read() -> None:
    calendar, now_ms = country_holidays("DE"), 1_800_000_000_000
    before = with_calendars(*parse_exclude(calendar)[:2], now_ms)
    calendar[date(2027, 5, 3)] = calendar.pop(date(2027, 5, 1))
    after = with_calendars(*parse_exclude(calendar)[:2], now_ms)
    assert before != after == with_calendars("", [calendar.__contains__], now_ms)
