"""Finds the days and times of day that match a stored cron line."""

from __future__ import annotations

import re
from calendar import monthrange
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from cronsim import CronSim, CronSimError

from echomq.identity.errors import InvalidInputError
from echomq.timetables.wall_clock import SEARCH_DAYS, date_of

SECOND, MINUTE, HOUR, DAY_OF_MONTH, MONTH, WEEKDAY = range(6)
QUARTZ_DAY: Final = re.compile(r"([1-9]|[12][0-9]|3[01])W|L-([1-9]|[12][0-9]|30)")
"""Quartz syntax that cronsim lacks: `15W` is the workday nearest the 15th, `L-3` the third day before the last."""

_ANY_TIME: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MONTH_SHAPES: Final = [(first, length) for first in range(7) for length in range(28, 32)]


@dataclass(frozen=True, slots=True, eq=False)
class CronLine:
    """A parsed line. `follows_clock` means that its minute or hour starts with `*`."""

    times: tuple[int, ...]
    days: str
    months: frozenset[object]
    weekdays: str
    follows_clock: bool

    def first_day(self, day: int) -> int | None:
        """Return the first day on or after `day` that matches the line."""
        last = day + SEARCH_DAYS
        while day < last:
            today = date_of(day)
            first, length = _month_shape(today.year, today.month)
            if today.month in self.months:
                for day_of_month in _days_of_month(self.days, self.weekdays, first, length):
                    if day_of_month >= today.day:
                        return day + day_of_month - today.day
            day += length - today.day + 1
        return None

    def times_on(self, day: int) -> tuple[int, ...]:
        """Return the matching times on `day` in ascending order, as seconds since midnight."""
        today = date_of(day)
        days = _days_of_month(self.days, self.weekdays, *_month_shape(today.year, today.month))
        return self.times if today.month in self.months and today.day in days else ()

    @property
    def meaning(self) -> object:
        """A value that is equal for all cron lines that match the same days and times."""
        return self.times, self.months, tuple(self._days_by_shape())

    def has_days_of(self, other: CronLine) -> bool:
        """Whether this cron line matches every day that the cron line `other` matches."""
        shapes = zip(self._days_by_shape(), other._days_by_shape(), strict=True)
        return self.months >= other.months and all(set(own).issuperset(theirs) for own, theirs in shapes)

    def _days_by_shape(self) -> Iterator[tuple[int, ...]]:
        return (_days_of_month(self.days, self.weekdays, *shape) for shape in _MONTH_SHAPES)


@lru_cache(maxsize=4_096)
def cron_line(line: str) -> CronLine:
    """Parse a line as `parse_cron` returns it."""
    fields = six_fields(line)
    values = [field_values(index, field) for index, field in enumerate(fields[:6])]
    if len(fields) != 6 or not all(values):
        raise InvalidInputError(f"cron line {line!r:.200} cannot be parsed")
    follows_clock = fields[MINUTE].startswith("*") or fields[HOUR].startswith("*")
    return CronLine(_times(*values[:3]), fields[DAY_OF_MONTH], values[MONTH], fields[WEEKDAY], follows_clock)


def six_fields(line: str) -> list[str]:
    fields = line.split()
    return ["0", *fields] if len(fields) == 5 else fields


@lru_cache(maxsize=1_024)
def field_values(index: int, field: str) -> frozenset[object]:
    """Return the values that a cron field matches. The set is empty if the field is invalid."""
    if not re.fullmatch(r"[0-9A-Z*,/#-]{1,300}", field):
        return frozenset()
    terms = set(field.split(","))
    quartz_terms = {term for term in terms if index == DAY_OF_MONTH and QUARTZ_DAY.fullmatch(term)}
    if quartz_terms == terms:
        return frozenset(quartz_terms)
    alone = ["*"] * 6
    alone[index] = ",".join(terms - quartz_terms)
    try:
        read = CronSim(" ".join(alone), _ANY_TIME)
    except CronSimError, ValueError, AssertionError:
        return frozenset()
    return frozenset(
        (*quartz_terms, *(read.seconds, read.minutes, read.hours, read.days, read.months, read.weekdays)[index])
    )


@lru_cache(maxsize=1_024)
def _times(*fields: frozenset[object]) -> tuple[int, ...]:
    seconds, minutes, hours = ([n for n in range(60) if n in field] for field in fields)
    return tuple([hour * 3_600 + minute * 60 + second for hour in hours for minute in minutes for second in seconds])


_month_shape: Final = lru_cache(maxsize=1_024)(monthrange)


@lru_cache(maxsize=4_096)
def _days_of_month(days: str, weekdays: str, first: int, length: int) -> tuple[int, ...]:
    """Return the days that match both day fields, in a month of `length` days that starts on weekday `first`.

    Monday is 0. As in Debian's cron, matching one field is enough if neither starts with `*`.
    """
    month = range(1, length + 1)
    named, named_weekdays = field_values(DAY_OF_MONTH, days), field_values(WEEKDAY, weekdays)
    workdays = [day for day in month if (first + day - 1) % 7 < 5]
    by_day = {day for day in month if day in named or f"L-{length - day}" in named}
    by_day |= {min((abs(near - day), near) for near in workdays)[1] for day in month if f"{day}W" in named}
    by_day |= {day for mark, day in ((CronSim.LAST, length), (CronSim.LAST_WEEKDAY, workdays[-1])) if mark in named}
    by_weekday = {
        day
        for day in month
        for weekday in ((first + day) % 7, (first + day) % 7 or 7)
        if weekday in named_weekdays
        or (weekday, (day + 6) // 7) in named_weekdays
        or (day + 7 > length and (weekday, CronSim.LAST) in named_weekdays)
    }
    both = days.startswith("*") or weekdays.startswith("*")  # as in Debian's cron, both fields must then match
    return tuple(sorted(by_day & by_weekday if both else by_day | by_weekday))
