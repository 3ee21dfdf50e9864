"""Describes a schedule's stored cron lines, period and exclusions in English."""

from __future__ import annotations

import re
from calendar import monthrange
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from typing import Final

from cronsim import CronSim

from echomq.helpers.text import counted
from echomq.timetables.cron_matching import DAY_OF_MONTH, MONTH, QUARTZ_DAY, field_values, six_fields
from echomq.timetables.cron_syntax import MONTHS, WEEKDAYS, parse_cron
from echomq.timetables.exclusions import STORED_DAYS
from echomq.timetables.next_run import SEPARATOR
from echomq.timetables.recurrence_rule import RecurrenceRule, RuleDays, RuleTimes, is_rule, recurrence_rule
from echomq.timetables.wall_clock import datetime_of

_UNITS: Final = {"day": 86_400_000, "hour": 3_600_000, "minute": 60_000, "second": 1_000, "millisecond": 1}
_MAX_LISTED: Final = 6
_IF_MONTH_HAS_ONE: Final = ", if the month has one"
_OPEN_STEP: Final = re.compile(r"[*\d]+/(\d+)")


def span_words(span_ms: int) -> str:
    """Format a duration in the largest unit that divides it evenly: `90 minutes`."""
    return counted(*_in_largest_unit(span_ms))


def period_words(every_ms: int) -> str:
    return _every(*_in_largest_unit(every_ms))


def _in_largest_unit(span_ms: int) -> tuple[int, str]:
    return next((span_ms // size, unit) for unit, size in _UNITS.items() if span_ms % size == 0)


def _every(count: int, unit: str) -> str:
    return f"every {unit if count == 1 else counted(count, unit)}"


def line_words(stored: str) -> str:
    lines = stored.split(SEPARATOR)
    return ", and ".join(_rule_words(recurrence_rule(line)) if is_rule(line) else _cron_words(line) for line in lines)


def exclusion_words(stored: str) -> str:
    days: list[str] = []
    others: list[str] = []
    for item in stored.split(SEPARATOR):
        match = STORED_DAYS.fullmatch(item)
        if match is None:
            others.append(_cron_words(item.removeprefix("* ")))
        elif match[3]:
            others.append("on the days of a calendar")
        else:
            days.append(f"from {match[1]} to {match[2]}" if match[2] else f"on {match[1]}")
    if len(days) > _MAX_LISTED:
        days[_MAX_LISTED - 1 :] = [f"on {len(days) - _MAX_LISTED + 1} more dates"]
    return _listed(dict.fromkeys(days + others))


def _cron_words(line: str) -> str:
    fields = six_fields(parse_cron(line))
    for index, size in enumerate((60, 60, 24)):
        fields[index] = _without_uneven_step(index, fields[index], size)
    lengths = [int(day) + bool(last) for last, day in re.findall(r"(?:^|,)(L-)?([0-9]+)", fields[DAY_OF_MONTH])]
    days = "the last day"
    if QUARTZ_DAY.search(fields[DAY_OF_MONTH]):
        values = sorted(field_values(DAY_OF_MONTH, fields[DAY_OF_MONTH]), key=lambda value: str(value).zfill(5))
        days, fields[DAY_OF_MONTH] = _listed(map(_day_words, values)), "L"
    try:
        words = CronSim(" ".join(fields), datetime.now(UTC)).explain().replace("the last day", days)
    except ValueError, LookupError, AssertionError:  # cronsim runs some lines that it cannot explain
        return f"at {line}"
    words = re.sub(r"\b([0-9]+)th\b", lambda match: _nth(int(match[1])), words)  # cronsim writes "31th"
    if "day of" in words and _is_too_short(field_values(MONTH, fields[MONTH]), max(lengths, default=0)):
        words += " that has one" if words.endswith("every month") and " and the " not in words else _IF_MONTH_HAS_ONE
    return words[0].lower() + words[1:].replace("second second", "other second")


def _is_too_short(months: Collection[object], length: int) -> bool:
    """Whether any of the months can have fewer than `length` days."""
    return any(monthrange(2001, month)[1] < length for month in range(1, 13) if month in months)


def _without_uneven_step(index: int, field: str, size: int) -> str:
    """List a field's few values if its step doesn't divide `size`: "every 59th second" would suggest equal gaps."""
    step, values = _OPEN_STEP.fullmatch(field), field_values(index, field)
    if step is None or size % int(step[1]) == 0 or len(values) > _MAX_LISTED:
        return field
    return ",".join(sorted(map(str, values), key=int))


def _day_words(value: object) -> str:
    if match := QUARTZ_DAY.fullmatch(str(value)):
        if match[1]:
            return f"the weekday nearest to the {_nth(int(match[1]))} day"
        return f"the {_nth(int(match[2]))} day before the last day"
    if value == CronSim.LAST_WEEKDAY:
        return "the last weekday"
    return f"the {_nth(max(int(str(value)), -1))} day"


def _rule_words(rule: RecurrenceRule) -> str:
    unit = "day" if rule.frequency == "DAILY" else rule.frequency.lower().removesuffix("ly")
    words = " ".join([_every(rule.interval, unit), *_rule_day_words(rule.days)])
    # A month needs 35 days to have a fifth of every weekday. BYSETPOS chooses among the days that a month has.
    lengths = [*map(abs, rule.days.month_days)] or [7 * abs(nth) for _, nth in rule.days.weekdays if rule.days.months]
    length = (min if rule.positions else max)(lengths, default=0)
    if unit in ("month", "year") and _is_too_short(rule.days.months, length):
        words += f"{_IF_MONTH_HAS_ONE},"
    words = " ".join([words, *_rule_time_words(rule.times)])
    if rule.positions:
        words += f", only the {_listed(map(_nth, rule.positions))} of these in each {unit}"
    if rule.start:
        words += f", from {datetime_of(rule.start):%Y-%m-%d %H:%M}"
    if rule.until is not None:
        words += f", until {datetime_of(rule.until):%Y-%m-%d %H:%M}{' UTC' if rule.until_in_utc else ''}"
    return words


def _rule_day_words(days: RuleDays) -> list[str]:
    parts = {
        "on {}": [f"the {_nth(nth)} {WEEKDAYS[day]}" if nth else WEEKDAYS[day] for day, nth in days.weekdays],
        "on the {} day of the month": [*map(_nth, days.month_days)],
        "on the {} day of the year": [*map(_nth, days.year_days)],
        "in the {} week": [*map(_nth, days.weeks)],
        "in {}": [MONTHS[month - 1] for month in days.months if len(days.months) < len(MONTHS)],
    }
    return [phrase.format(_listed(values)) for phrase, values in parts.items() if values]


def _rule_time_words(times: RuleTimes) -> list[str]:
    hours, minutes, seconds = times
    if 0 < len(hours) * len(minutes) * len(seconds) <= _MAX_LISTED:
        clock_times = (f"{h:02}:{m:02}:{s:02}".removesuffix(":00") for h in hours for m in minutes for s in seconds)
        return [f"at {_listed(clock_times)}"]
    parts = {"in hour": hours, "at minute": minutes, "at second": () if seconds == (0,) else seconds}
    return [f"{phrase} {_listed(map(str, values))}" for phrase, values in parts.items() if values]


def _nth(number: int) -> str:
    if number < 0:
        return "last" if number == -1 else f"{_nth(-number)} last"
    return f"{number}{'th' if number // 10 % 10 == 1 else {1: 'st', 2: 'nd', 3: 'rd'}.get(number % 10, 'th')}"


def _listed(words: Iterable[str]) -> str:
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last
