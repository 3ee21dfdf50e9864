"""Converts between instants and the wall clock of a zone, across clock changes.

An instant (`at`) is in Unix seconds. A wall time (`wall`) is the local clock's reading, in seconds since 1970-01-01
00:00, and a `day` is a wall time divided by `DAY`.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Final

DAY: Final = 86_400
SEARCH_DAYS: Final = 50 * 366
"""How far to search before concluding that there is no match. 29 February on a given weekday can take forty years."""

_MAX_CLOCK_CHANGE_S: Final = 2 * DAY
"""An upper bound, in seconds, on how far a clock change moves the clock."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC).replace(tzinfo=None)
_EPOCH_DAY: Final = _EPOCH.toordinal()
_SECOND: Final = timedelta(seconds=1)


def date_of(day: int) -> date:
    return date.fromordinal(day + _EPOCH_DAY)


def day_of(when: date) -> int:
    return when.toordinal() - _EPOCH_DAY


def datetime_of(wall: int) -> datetime:
    return _EPOCH + timedelta(0, wall)


def wall_of(naive: datetime) -> int:
    return (naive - _EPOCH) // _SECOND


def offset_at(zone: tzinfo, at: int) -> int:
    """Return how many seconds the zone's clock is ahead of UTC at an instant."""
    try:
        return 0 if zone is UTC else _seconds(datetime.fromtimestamp(at, zone).utcoffset())
    except OSError:  # Windows converts only the years 1970 to 3000
        return _seconds(datetime_of(at).replace(tzinfo=UTC).astimezone(zone).utcoffset())


def _seconds(offset: timedelta | None) -> int:
    return int(offset.total_seconds()) if offset else 0


def instant_of(zone: tzinfo, wall: int) -> int:
    """Return the instant at which the zone's clock first reads `wall`, or jumps over it."""
    if zone is UTC:
        return wall
    before = _seconds(zone.utcoffset(datetime_of(wall)))
    at = wall - before
    after = offset_at(zone, at)
    return at if after == before else next_clock_change(zone, wall - after, at) or at


def first_reading(zone: tzinfo, at: int, first_wall: Callable[[int], int | None]) -> int | None:
    """Return the first instant at or after `at` when the zone's clock shows a time that `first_wall` accepts.

    `first_wall` maps a wall time to the first acceptable wall time at or after it. Times that the clock skips don't
    count.
    """
    while True:
        offset = offset_at(zone, at)
        wall = first_wall(at + offset)
        if wall is None:
            return None
        found = wall - offset
        if (changed := next_clock_change(zone, at, min(found, at + 2 * _MAX_CLOCK_CHANGE_S))) is not None:
            at = changed
        elif found > at + 2 * _MAX_CLOCK_CHANGE_S:
            # Skip ahead to just before the match, because a clock change that is far from both `at` and `found` does
            # not affect the result.
            at = found - _MAX_CLOCK_CHANGE_S
        else:
            return found


def next_clock_change(zone: tzinfo, at: int, until: int) -> int | None:
    """Return the first instant after `at`, up to `until`, that has a different UTC offset."""
    if zone is UTC:
        return None
    low, offset = at, offset_at(zone, at)
    while low < until:
        high = min(low + DAY, until)
        if offset_at(zone, high) != offset:
            while high - low > 1:
                middle = (low + high) // 2
                low, high = (middle, high) if offset_at(zone, middle) == offset else (low, middle)
            return high
        low = high
    return None
