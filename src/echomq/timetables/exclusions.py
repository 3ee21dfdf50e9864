"""The stored form of the days and times that a schedule excludes.

The stored text is a list of days (`2026-12-24`), ranges of days (`2026-12-27..2026-12-31`), cron lines, and bitmaps
read from calendars (`2026-11-01:c183`, where bit n of the hexadecimal number is the nth day after that date).
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable
from datetime import date
from functools import lru_cache
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.fast_values import Record
from echomq.timetables.cron_matching import CronLine, cron_line
from echomq.timetables.next_run import SEPARATOR
from echomq.timetables.wall_clock import DAY, SEARCH_DAYS, date_of, day_of

CALENDAR_DAYS: Final = 800
"""How many days of a holiday calendar are read at once: enough for last month, this month and the next two years."""

STORED_DAYS: Final = re.compile(r"(\d{4}-\d\d-\d\d)(?:\.\.(\d{4}-\d\d-\d\d)|:([0-9a-f]+))?")


class Exclusions(Record, frozen=True):
    """Parsed exclusions: sorted ranges of days, calendars as (first day, bitmap), and cron lines with seconds."""

    spans: tuple[tuple[int, int], ...]
    calendars: tuple[tuple[int, int], ...]
    lines: tuple[CronLine, ...]

    def first_allowed(self, wall: int) -> int | None:
        """Return the first wall-clock time at or after `wall` that is not excluded."""
        today, second = divmod(wall, DAY)
        for day in range(today, today + SEARCH_DAYS):
            if not self.is_day_off(day) and (free := _excluded_seconds(self.lines_on(day)).find(0, second)) >= 0:
                return day * DAY + free
            second = 0
        return None

    def is_day_off(self, day: int) -> bool:
        started = bisect_left(self.spans, (day + 1,))
        if started and day <= self.spans[started - 1][1]:
            return True
        return any(day >= first and bits >> (day - first) & 1 for first, bits in self.calendars)

    def cover(self, line: CronLine) -> bool:
        """Return whether the exclusions remove every run of a cron line.

        Only the excluded cron lines that apply on all of that line's days are considered.
        """
        excluded = _excluded_seconds(tuple(exclusion for exclusion in self.lines if exclusion.has_days_of(line)))
        return all(excluded[second] for second in line.times)

    def lines_on(self, day: int) -> tuple[CronLine, ...]:
        return tuple(line for line in self.lines if line.times_on(day))


@lru_cache(maxsize=128)
def _excluded_seconds(lines: tuple[CronLine, ...]) -> bytearray:
    seconds = bytearray(DAY)
    for line in lines:
        for second in line.times:
            seconds[second] = 1
    return seconds


@lru_cache(maxsize=1_024)
def exclusions(stored: str) -> Exclusions:
    """Parse the stored text. Raises `InvalidInputError`."""
    spans: list[tuple[int, int]] = []
    calendars: list[tuple[int, int]] = []
    lines: list[CronLine] = []
    for item in stored.split(SEPARATOR):
        match = STORED_DAYS.fullmatch(item)
        if match is None:
            lines.append(cron_line(item))
        elif match[3]:
            calendars.append((parse_day(match[1]), int(match[3], 16)))
        else:
            spans.append((parse_day(match[1]), parse_day(match[2] or match[1])))
    return Exclusions(merged(spans), tuple(calendars), tuple(lines))


def last_calendar_day(stored: str) -> date | None:
    """Return the last day that was read from a calendar or function, or None if there is none."""
    calendars = exclusions(stored).calendars if stored else ()
    return date_of(min(max(calendars)[0] + CALENDAR_DAYS - 1, day_of(date.max))) if calendars else None


def parse_day(text: str) -> int:
    try:
        return day_of(date.fromisoformat(text))
    except ValueError:
        raise InvalidInputError(f"{text!r} in exclude is not a valid date: write a date such as '2026-12-24'") from None


def merged(spans: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Sort ranges of days, and merge the ranges that overlap or are adjacent."""
    found: list[tuple[int, int]] = []
    for first, last in sorted(spans):
        if found and first <= found[-1][1] + 1:
            found[-1] = (found[-1][0], max(last, found[-1][1]))
        else:
            found.append((first, last))
    return tuple(found)
