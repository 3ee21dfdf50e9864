"""Finds the days and times of day that match an RRULE (RFC 5545).

dateutil finds the days of a year that pass the rule's filters. INTERVAL and BYSETPOS are applied here, because
dateutil's iterator always begins at the rule's start, and runs until the year 9999 if the rule never matches.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from typing import Final, NamedTuple

from echomq.identity.errors import InvalidInputError
from echomq.protocol.fast_values import Record
from echomq.timetables.wall_clock import DAY, SEARCH_DAYS, date_of, datetime_of, day_of, wall_of

_SHORT_PERIODS: Final = {"SECONDLY": 1, "MINUTELY": 60, "HOURLY": 3_600}
_FREQUENCIES: Final = ("YEARLY", "MONTHLY", "WEEKLY", "DAILY", *reversed(_SHORT_PERIODS))
_WEEKDAYS: Final = ("MO", "TU", "WE", "TH", "FR", "SA", "SU")
_NUMBERS: Final = {
    "INTERVAL": (1, 1_000_000),
    "COUNT": (1, 100_000),
    "BYMONTH": (1, 12),
    "BYWEEKNO": (-53, 53),
    "BYYEARDAY": (-366, 366),
    "BYMONTHDAY": (-31, 31),
    "BYHOUR": (0, 23),
    "BYMINUTE": (0, 59),
    "BYSECOND": (0, 59),
    "BYSETPOS": (-366, 366),
}
_PARTS: Final = ("FREQ", *_NUMBERS, "BYDAY", "WKST", "DTSTART", "UNTIL")


class RuleDays(NamedTuple):
    """The parts of a rule that filter days.

    Each of `weekdays` is (weekday, n), with 0 for Monday. It matches the nth such weekday, or every one if n is 0.
    """

    months: tuple[int, ...]
    weeks: tuple[int, ...]
    year_days: tuple[int, ...]
    month_days: tuple[int, ...]
    weekdays: tuple[tuple[int, int], ...]
    week_start: int


class RuleTimes(NamedTuple):
    """The parts of a rule that select times of day. An empty tuple matches every value."""

    hours: tuple[int, ...]
    minutes: tuple[int, ...]
    seconds: tuple[int, ...]


class RecurrenceRule(Record, frozen=True):
    """A parsed rule, with omitted parts filled in from its start. `start` and `until` are wall times.

    `until` and `count` depend on the time zone, so the caller applies them.
    """

    frequency: str
    interval: int
    days: RuleDays
    times: RuleTimes
    positions: tuple[int, ...]
    start: int
    until: int | None
    until_in_utc: bool
    count: int | None

    @property
    def follows_clock(self) -> bool:
        """Whether the rule behaves during clock changes like a cron line with `*` as its hour."""
        return self.frequency in _SHORT_PERIODS

    @property
    def meaning(self) -> object:
        """A value that is equal for all spellings of this rule."""
        return self

    def first_day(self, day: int) -> int | None:
        """Return the first day on or after `day` that matches the rule."""
        day = max(day, self.start // DAY)
        first_year = date_of(day).year
        for year in range(first_year, first_year + SEARCH_DAYS // 366):
            days = _days_of_year(self.days, year)
            for candidate in days[bisect_left(days, day) :]:
                if self.times_on(candidate):
                    return candidate
        return None

    def times_on(self, day: int) -> tuple[int, ...]:
        """Return the matching times on `day` in ascending order, as seconds since midnight."""
        if not self._count_days(day, day + 1):
            return ()
        if unit := _SHORT_PERIODS.get(self.frequency):
            step = unit * self.interval
            times = _times(self.times, unit, step, (self.start // unit * unit - day * DAY) % step, self.positions)
        else:
            number, first, end = self._period_of(day)
            if self.interval > 1 and (number - self._period_of(self.start // DAY)[0]) % self.interval:
                return ()
            times = _times(self.times, DAY, DAY, 0, ())
            if self.positions:
                before, total = (self._count_days(first, until) * len(times) for until in (day, end))
                times = _at_positions(times, self.positions, before, total)
        return times[bisect_left(times, self.start - day * DAY) :]

    def _period_of(self, day: int) -> tuple[int, int, int]:
        """Return the number, first day and exclusive end of the year, month, week or day that contains `day`."""
        if self.frequency == "DAILY":
            return day, day, day + 1
        today = date_of(day)
        if self.frequency == "WEEKLY":
            first = day - (today.weekday() - self.days.week_start) % 7
            return first // 7, first, first + 7
        if self.frequency == "MONTHLY":
            first = day - today.day + 1
            return today.year * 12 + today.month, first, day_of(date_of(first + 31).replace(day=1))
        return today.year, day_of(today.replace(month=1, day=1)), day_of(today.replace(month=12, day=31)) + 1

    def _count_days(self, first: int, end: int) -> int:
        """Count the days in `range(first, end)` that pass the rule's filters."""
        count = 0
        for year in range(date_of(first).year, date_of(end - 1).year + 1):
            days = _days_of_year(self.days, year)
            count += bisect_left(days, end) - bisect_left(days, first)
        return count


@lru_cache(maxsize=1_024)
def _days_of_year(days: RuleDays, year: int) -> tuple[int, ...]:
    from dateutil import rrule

    weekdays = [rrule.weekday(weekday, nth or None) for weekday, nth in days.weekdays] or list(rrule.weekdays)
    found: set[datetime] = set()
    # Given both MO and 1FR, dateutil would require a day to match both, so query the two kinds separately.
    for alike in filter(
        None, ([weekday for weekday in weekdays if weekday.n], [weekday for weekday in weekdays if not weekday.n])
    ):
        found.update(
            rrule.rrule(
                rrule.YEARLY,
                dtstart=datetime_of(0).replace(year=year),
                interval=10_000,  # a huge interval limits the rule to this one year
                wkst=days.week_start,
                bymonth=days.months or None,
                byweekno=days.weeks or None,
                byyearday=days.year_days or None,
                bymonthday=days.month_days or None,
                byweekday=alike,
            )
        )
    return tuple(sorted(map(day_of, found)))


@lru_cache(maxsize=512)
def _times(times: RuleTimes, unit: int, step: int, first: int, positions: tuple[int, ...]) -> tuple[int, ...]:
    """Return the times in one day that match the rule, as seconds since midnight.

    The times fall within periods of `unit` seconds: an hour for FREQ=HOURLY, or the whole day for DAILY and longer. The
    day's first period starts `first` seconds after midnight, and another one starts every `step` seconds.
    """
    periods = list(range(first, DAY, step))
    within: tuple[int, ...] = (0,)
    for size, values in zip((3_600, 60, 1), times, strict=True):
        if size < unit:
            within = tuple(offset + value * size for offset in within for value in values)
        elif values:
            periods = [period for period in periods if period // size % 60 in values]
    if positions:
        within = _at_positions(within, positions, 0, len(within))
    return tuple(period + offset for period in periods for offset in within)


def _at_positions(times: tuple[int, ...], positions: tuple[int, ...], before: int, total: int) -> tuple[int, ...]:
    """Return those of `times` that the rule's BYSETPOS `positions` select.

    BYSETPOS numbers the occurrences in one period of the rule, such as a month for FREQ=MONTHLY. The period has `total`
    occurrences, of which the first `before` are earlier than `times`.
    """
    indexes = {(position - 1 if position > 0 else total + position) - before for position in positions}
    return tuple(times[index] for index in sorted(indexes) if 0 <= index < len(times))


def is_rule(line: str) -> bool:
    return "=" in line


@lru_cache(maxsize=4_096)
def recurrence_rule(line: str) -> RecurrenceRule:
    """Parse `NAME=VALUE;...` in capitals, with DTSTART as one of the parts. Raises `InvalidInputError`."""
    try:
        return _rule_of(_parts_of(line))
    except ValueError as error:
        raise InvalidInputError(f"RRULE {line!r:.200} {error}") from None


def _parts_of(line: str) -> dict[str, str]:
    parts: dict[str, str] = {}
    for part in line.split(";"):
        name, _, value = part.partition("=")
        if name.startswith(("EXDATE", "EXRULE")):
            raise ValueError("excludes days: pass them as exclude=[date(2026, 12, 24), ...]")
        if name.startswith("RDATE"):
            raise ValueError("adds single dates (RDATE): remove them, and send a job for each with job.at(...)")
        if name not in _PARTS:
            raise ValueError(f"has the unknown part {name!r:.80}: the valid parts are {', '.join(_PARTS)}")
        if name in parts:
            raise ValueError(f"has {name} twice: separate values with commas, and put several rules in a list")
        parts[name] = value
    if parts.get("FREQ") not in _FREQUENCIES:
        raise ValueError(f"needs FREQ= with one of {', '.join(_FREQUENCIES)}")
    if parts.get("WKST", "MO") not in _WEEKDAYS:
        raise ValueError(f"has an invalid WKST: expected one of {', '.join(_WEEKDAYS)}")
    if "COUNT" in parts and "UNTIL" in parts:
        raise ValueError("has both COUNT and UNTIL: remove one of them")
    return parts


def _rule_of(parts: dict[str, str]) -> RecurrenceRule:
    numbers = {name: _numbers(name, parts[name]) if name in parts else () for name in _NUMBERS}
    rule = RecurrenceRule(
        parts["FREQ"],
        interval=max(numbers["INTERVAL"], default=1),
        days=RuleDays(
            numbers["BYMONTH"] or (tuple(range(1, 13)) if parts["FREQ"] == "MONTHLY" else ()),
            numbers["BYWEEKNO"],
            numbers["BYYEARDAY"],
            numbers["BYMONTHDAY"],
            _weekdays(parts) if "BYDAY" in parts else (),
            _WEEKDAYS.index(parts.get("WKST", "MO")),
        ),
        times=RuleTimes(numbers["BYHOUR"], numbers["BYMINUTE"], numbers["BYSECOND"]),
        positions=numbers["BYSETPOS"],
        start=_wall_time("DTSTART", parts["DTSTART"], "T000000") if "DTSTART" in parts else 0,
        until=_wall_time("UNTIL", parts["UNTIL"].removesuffix("Z"), "T235959") if "UNTIL" in parts else None,
        until_in_utc=parts.get("UNTIL", "").endswith("Z"),
        count=max(numbers["COUNT"], default=None),
    )
    filled = _filled_from_start(rule)
    if "DTSTART" not in parts:
        if rule.interval > 1 or rule.count:
            raise ValueError(
                f"has {'COUNT' if rule.count else 'INTERVAL'}, which needs a start: pass an aware datetime as start="
            )
        if filled.days != rule.days:
            raise ValueError("does not specify a day: add BYDAY=MO or BYMONTHDAY=1, or pass start=")
    return filled


def _filled_from_start(rule: RecurrenceRule) -> RecurrenceRule:
    start, days, unit = datetime_of(rule.start), rule.days, _SHORT_PERIODS.get(rule.frequency, DAY)
    # BYWEEKNO without BYDAY means all seven days, as in dateutil.
    if not (days.weeks or days.year_days or days.month_days or days.weekdays):
        if rule.frequency == "WEEKLY":
            days = days._replace(weekdays=((start.weekday(), 0),))
        elif rule.frequency in ("MONTHLY", "YEARLY"):
            days = days._replace(months=days.months or (start.month,), month_days=(start.day,))
    times = zip(rule.times, (start.hour, start.minute, start.second), (3_600, 60, 1), strict=True)
    filled = (values or ((value,) if size < unit else ()) for values, value, size in times)
    return replace(rule, days=days, times=RuleTimes(*filled))


def _numbers(name: str, text: str) -> tuple[int, ...]:
    least, most = _NUMBERS[name]
    words = text.split(",") if name.startswith("BY") else [text]
    for word in words:
        if not re.fullmatch(r"[+-]?[0-9]{1,9}", word) or not least <= int(word) <= most or (least and not int(word)):
            allowed = f"1 to {most}, or -1 for the last" if least < 0 else f"{least} to {most}"
            raise ValueError(f"has {word!r:.80} as its {name}: expected {allowed}")
    return tuple(sorted(set(map(int, words))))


def _weekdays(parts: dict[str, str]) -> tuple[tuple[int, int], ...]:
    most = {"MONTHLY": 5, "YEARLY": 5 if "BYMONTH" in parts else 53}.get(parts["FREQ"], 0)
    found: set[tuple[int, int]] = set()
    for word in parts["BYDAY"].split(","):
        match = re.fullmatch(r"([+-]?[1-9][0-9]?)?(..)", word)
        if match is None or match[2] not in _WEEKDAYS or abs(nth := int(match[1] or 0)) > most:
            raise ValueError(
                f"has {word!r:.80} as its BYDAY: expected {','.join(_WEEKDAYS)}, "
                "and with FREQ=MONTHLY or YEARLY also 1MO for the first Monday or -1FR for the last Friday"
            )
        found.add((_WEEKDAYS.index(match[2]), nth))
    return tuple(sorted(found))


def _wall_time(name: str, text: str, time_of_day: str) -> int:
    wrong = ValueError(f"has {text!r:.80} as its {name}: expected a date or a time, as in 20271231 or 20271231T090000")
    if not re.fullmatch(r"[1-9][0-9]{7}(T[0-9]{6})?", text):
        raise wrong
    try:
        return wall_of(datetime.fromisoformat(text if "T" in text else text + time_of_day))
    except ValueError:
        raise wrong from None
