"""Finds when a job's hours next open, on the local clock. For their stored form, see `hours_text.py`."""

from __future__ import annotations

from functools import lru_cache, partial
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.timetables.cron_matching import CronLine, cron_line
from echomq.timetables.cron_syntax import parse_cron
from echomq.timetables.exclusions import exclusions
from echomq.timetables.hours_text import hours_words, parts_of, span_of
from echomq.timetables.time_zones import zone
from echomq.timetables.wall_clock import DAY, first_reading

_SEARCH_DAYS: Final = 2 * 366


def opening_ms(stored: str, at_ms: int) -> int:
    """Return `at_ms` if the hours are open then, or else the time they next open. Raises `InvalidInputError`."""
    return max(at_ms, _opening(stored, at_ms // 1_000) * 1_000)


@lru_cache(maxsize=1_024)
def _opening(stored: str, at: int) -> int:
    """Return the next open time in Unix seconds.

    Cached, because the jobs in a backlog have the same hours and are claimed within the same second.
    """
    hours, days, tz, days_off = parts_of(stored)
    spans, line = sorted(map(span_of, hours.split(","))), cron_line(parse_cron(f"0 0 * * {days}"))
    last_day = at // DAY + _SEARCH_DAYS
    if (found := first_reading(zone(tz), at, partial(_first_wall, spans, line, days_off, last_day))) is None:
        raise InvalidInputError(
            f"the hours {hours_words(stored):.200} have no opening time in the next two years: exclude fewer days"
        )
    return found


def _first_wall(spans: list[tuple[int, int]], line: CronLine, days_off: str, last_day: int, wall: int) -> int | None:
    for day in range(wall // DAY - 1, last_day):  # yesterday's hours may last into today
        for opens, closes in spans if line.times_on(day) else ():
            first = max(wall, day * DAY + opens)
            allowed = exclusions(days_off).first_allowed(first) if days_off else first
            if allowed is None or allowed < day * DAY + closes:
                return allowed
            wall = allowed
    return None
