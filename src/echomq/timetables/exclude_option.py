"""Converts a schedule's `exclude=` option to its stored text.

Holiday calendars and functions are kept separately, and are evaluated when the schedule is registered.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time
from functools import lru_cache, partial
from operator import contains
from typing import Final, TypeAlias, cast

from echomq.identity.errors import InvalidInputError
from echomq.protocol.limits import MAX_CALENDAR, within
from echomq.timetables.cron_argument import tidied
from echomq.timetables.cron_matching import six_fields
from echomq.timetables.cron_syntax import NewLine, parse_new_cron
from echomq.timetables.exclusions import CALENDAR_DAYS, STORED_DAYS, merged, parse_day
from echomq.timetables.next_run import SEPARATOR
from echomq.timetables.wall_clock import DAY, date_of, day_of

Calendar: TypeAlias = Callable[[date], object]

_FORMS: Final = (
    "a date, a pair (first day, last day), a cron line such as '* * * * sat,sun' or '* 22-5 * * *', a calendar that "
    "supports `day in calendar`, a function that takes a date, or a list of these"
)
_LISTS: Final[tuple[type, ...]] = (list, tuple, set, frozenset, dict)
"""The collection types whose items are read as a list of exclusions.

The type must match exactly. A subclass, such as a holiday calendar, may contain more days than iterating yields.
"""


def parse_exclude(given: object) -> tuple[str, tuple[Calendar, ...], list[NewLine]]:
    """Parse the `exclude=` option. Raises `InvalidInputError`.

    Return the stored text for its days and cron lines, its calendars, which are evaluated later, and its ambiguous
    lines.
    """
    spans: list[tuple[int, int]] = []
    lines: list[NewLine] = []
    calendars: list[Calendar] = []
    for item in _items(given):
        if span := _span(item):
            spans.append(span)
        elif isinstance(item, str):
            lines.append(_line(item))
        else:
            calendars.append(_calendar(item))
    days = [f"{date_of(first)}" + (f"..{date_of(last)}" if last > first else "") for first, last in merged(spans)]
    stored = SEPARATOR.join([*days, *sorted({line.stored for line in lines})])
    return stored, tuple(calendars), [line for line in lines if line.ambiguity]


def with_calendars(stored: str, calendars: Sequence[Calendar], at_ms: int) -> str:
    """Append the days that the calendars exclude to the stored text.

    The days start with the month before `at_ms`, so that the text stays the same for a whole month.
    """
    this_month = day_of(date_of(at_ms // 1_000 // DAY).replace(day=1))
    first = date_of(this_month - 1).replace(day=1)
    ordinals = range(first.toordinal(), min(first.toordinal() + CALENDAR_DAYS, date.max.toordinal()))
    bits, day = 0, first
    try:
        for calendar in calendars:
            asked = (*ordinals[::365], ordinals[-1]) if isinstance(calendar, _Holidays) else ordinals
            for day in map(date.fromordinal, asked):
                if calendar(day):
                    bits |= 1 << (day.toordinal() - ordinals.start)
            if isinstance(calendar, _Holidays):
                bits |= _bits_of(tuple(calendar.days), ordinals)
    except Exception as error:
        raise InvalidInputError(
            f"exclude raised {error!r:.200} when checking {day!r}: it must return True or False for each day from "
            "last month until two years ahead"
        ) from error
    return SEPARATOR.join(filter(None, (stored, f"{first}:{bits:x}")))


@dataclass(frozen=True, slots=True)
class _Holidays:
    """A calendar from the `holidays` package, which fills in a year when any day of that year is looked up."""

    days: Collection[date]

    def __call__(self, day: date) -> bool:
        return day in self.days


@lru_cache(maxsize=256)
def _bits_of(days: tuple[date, ...], ordinals: range) -> int:
    """Return `days` as a bitmap over the range `ordinals`.

    Cached, because many schedules share a calendar. The cache key is the days, because the calendar itself can change.
    """
    return sum(1 << (at - ordinals.start) for at in map(date.toordinal, days) if at in ordinals)


def _items(given: object) -> Iterator[object]:
    if type(given) in _LISTS and _span(given) is None:
        for item in cast("Iterable[object]", given):
            yield from _items(item)
    else:
        yield given


def _span(item: object) -> tuple[int, int] | None:
    ends: Sequence[object] = (item, item)
    if isinstance(item, tuple):
        ends = cast("Sequence[object]", item)
    elif isinstance(item, str) and STORED_DAYS.fullmatch(item) and ".." in item:
        ends = item.split("..")
    if len(ends) != 2 or (first := _day(ends[0])) is None or (last := _day(ends[1])) is None:
        return None
    if first > last:
        raise InvalidInputError(
            f"the range from {date_of(first)} to {date_of(last)} in exclude ends before it starts: swap the dates, or "
            "put them in a list if you mean two separate days"
        )
    return first, last


def _day(item: object) -> int | None:
    if isinstance(item, (datetime, time)):
        raise InvalidInputError(
            f"exclude takes dates, but {item.isoformat()} has a time: pass a .date(), or exclude hours with a cron "
            "line such as '* 22-5 * * *'"
        )
    if isinstance(item, str) and re.fullmatch(r"\d{4}-\d\d-\d\d", item):
        return parse_day(item)
    return day_of(item) if isinstance(item, date) else None


def _line(text: str) -> NewLine:
    """Return an exclusion's cron line with a seconds field. A five-field line excludes the whole minute."""
    line = tidied(within("exclude", text, MAX_CALENDAR))
    if "=" in line or line.lower().startswith("@every") or not (" " in line or line.startswith("@")):
        raise InvalidInputError(f"exclude must be {_FORMS}, not {text!r:.80}")
    parsed = parse_new_cron(line)
    second, *fields = six_fields(parsed.stored)
    return NewLine(" ".join([second if len(line.split()) == 6 else "*", *fields]), parsed.ambiguity)


def _calendar(item: object) -> Calendar:
    if inspect.iscoroutinefunction(item):
        raise InvalidInputError("exclude cannot be an async function: pass a plain function or a list of dates")
    if isinstance(item, type):
        raise InvalidInputError(f"exclude must be a calendar instance, not a class: write {item.__name__}()")
    if callable(item):
        return item
    if isinstance(item, (bytes, range)) or not isinstance(item, Container):
        raise InvalidInputError(f"exclude must be {_FORMS}, not {type(item).__name__}: {item!r:.80}")
    calendar = cast("Collection[date]", item)
    if getattr(calendar.__contains__, "__qualname__", "") == "HolidayBase.__contains__":
        return _Holidays(calendar)
    return partial(contains, calendar)
