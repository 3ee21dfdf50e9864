"""Computes a schedule's next scheduled time (slot) in Unix ms, from a period or from cron lines and a time zone.

Clock changes are handled as in Debian cron. A line whose minute or hour starts with `*` runs at every real minute that
matches the wall clock, and so does an RRULE whose FREQ is HOURLY or shorter. For other lines, a time skipped in spring
runs right after the gap, and a time repeated in autumn runs only the first time.
"""

from __future__ import annotations

from bisect import bisect_left
from datetime import UTC, datetime, tzinfo
from functools import lru_cache, partial
from itertools import pairwise
from typing import Final, TypeAlias

from echomq.protocol.fast_values import Record
from echomq.timetables.cron_matching import HOUR, CronLine, cron_line, field_values, six_fields
from echomq.timetables.cron_syntax import parse_cron
from echomq.timetables.recurrence_rule import RecurrenceRule, is_rule, recurrence_rule
from echomq.timetables.wall_clock import DAY, first_reading, instant_of, offset_at

SEPARATOR: Final = " | "
"""Separates a schedule's lines, and also its exclusions, in their stored form."""

ParsedLine: TypeAlias = CronLine | RecurrenceRule

_SAMPLE: Final = 200
_SAMPLED_FROM_MS: Final = int(datetime(2026, 1, 1, tzinfo=UTC).timestamp()) * 1_000


class PeriodSlots(Record, frozen=True):
    """The slots `base_ms + n * every_ms`, for every integer n."""

    every_ms: int
    base_ms: int

    def after(self, at_ms: int) -> int:
        """Return the first slot after `at_ms`."""
        return self.base_ms + ((at_ms - self.base_ms) // self.every_ms + 1) * self.every_ms

    def shortest_ms(self) -> int:
        """Return the shortest gap between two slots."""
        return self.every_ms


class CronSlots(Record, frozen=True):
    """The scheduled times (slots) that a schedule's cron lines define in a time zone."""

    line: str
    zone: tzinfo

    def after(self, at_ms: int) -> int | None:
        """Return the first slot after `at_ms`, or None if there is none within fifty years."""
        return _slot_after(self.line, self.zone, at_ms // 1_000)

    def shortest_ms(self) -> int:
        """Return the shortest gap between two slots, ignoring clock changes, or 0 if there are fewer than two slots."""
        return _shortest_ms(self.line)


@lru_cache(maxsize=4_096)
def parsed_lines(stored: str) -> tuple[ParsedLine, ...]:
    """Parse a schedule's stored cron lines and RRULEs. Raises `InvalidInputError`."""
    lines = stored.split(SEPARATOR)
    return tuple(recurrence_rule(line) if is_rule(line) else cron_line(parse_cron(line)) for line in lines)


@lru_cache(maxsize=256)
def runs_around_the_clock(stored: str) -> bool:
    """Whether a schedule's lines name no day and no time of day: each runs every day, at least every few hours."""
    return all(map(_runs_around_the_clock, stored.split(SEPARATOR)))


def _runs_around_the_clock(line: str) -> bool:
    if is_rule(line):
        rule = recurrence_rule(line)
        return rule.follows_clock and not rule.times.hours and not any(rule.days._replace(week_start=0))
    hour = six_fields(line)[HOUR]
    names_no_hour = hour.startswith("*") or field_values(HOUR, hour) == field_values(HOUR, "*")
    return names_no_hour and cron_line(line).has_days_of(cron_line("0 0 * * *"))


@lru_cache(maxsize=256)
def _slot_after(stored: str, tz: tzinfo, at: int) -> int | None:
    """Return the first slot after `at`. Cached, as many schedules have the same cron line and fire together."""
    first = None
    for line in parsed_lines(stored):
        found = _next_instant(line, tz, at)
        if found is not None and (first is None or found < first):
            first = found
    return None if first is None else first * 1_000


@lru_cache(maxsize=4_096)
def _shortest_ms(stored: str) -> int:
    line, *others = parsed_lines(stored)
    if others or not isinstance(line, CronLine):
        return _shortest_sampled_ms(stored)
    # Find the shortest gap between matching days separately from the times of day. That result is cached, so schedules
    # that differ only in their times of day share it.
    between_days_ms = _shortest_sampled_ms(" ".join(["0", "0", *parse_cron(stored).split()[-3:]]))
    times = (*line.times, line.times[0] + between_days_ms // 1_000)
    return min(later - earlier for earlier, later in pairwise(times)) * 1_000


@lru_cache(maxsize=256)
def _shortest_sampled_ms(stored: str) -> int:
    slots, gaps = CronSlots(stored, UTC), list[int]()
    last = slots.after(_SAMPLED_FROM_MS - 1)
    while last is not None and len(gaps) < _SAMPLE and (following := slots.after(last)) is not None:
        gaps.append(following - last)
        last = following
    return min(gaps, default=0)


def _next_instant(line: ParsedLine, tz: tzinfo, at: int) -> int | None:
    try:
        if line.follows_clock:
            found = first_reading(tz, at + 1, partial(_first_wall, line))
        else:
            found = _next_fixed(line, tz, at)
        # Convert an RRULE's UNTIL to an instant only if the time that was found is close to it. Rules often end in the
        # last second of the year 9999, and converting that could overflow.
        if isinstance(line, CronLine) or line.until is None or found is None or found < line.until - DAY:
            return found
        return found if found <= (line.until if line.until_in_utc else instant_of(tz, line.until)) else None
    except OverflowError, ValueError:
        return None  # the next slot would be after the year 9999


def _next_fixed(line: ParsedLine, tz: tzinfo, at: int) -> int | None:
    wall = _first_wall(line, at + offset_at(tz, at) + 1)
    while wall is not None:
        # Skip a match that is not after `at`. In an hour that a clock change repeats, a later wall-clock time may be an
        # earlier instant.
        if (found := instant_of(tz, wall)) > at:
            return found
        wall = _first_wall(line, wall + 1)
    return None


def _first_wall(line: ParsedLine, wall: int) -> int | None:
    """Return the first wall-clock time at or after `wall` that matches the cron line or RRULE."""
    today, second = divmod(wall, DAY)
    times = line.times_on(today)
    if times and second <= times[-1]:
        return today * DAY + times[bisect_left(times, second)]
    day = line.first_day(today + 1)
    return None if day is None else day * DAY + line.times_on(day)[0]
