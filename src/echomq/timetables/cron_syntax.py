"""Validates cron expressions as people type them, such as `30 2 * * *` and `@daily`, and gives their stored form.

A line is stored with five fields if and only if every version of EchoMQ can read it. Other lines have six fields.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.fast_values import Record
from echomq.timetables.cron_matching import (
    DAY_OF_MONTH,
    QUARTZ_DAY,
    SECOND,
    WEEKDAY,
    cron_line,
    field_values,
    six_fields,
)
from echomq.timetables.other_crons import days_error, refuse_eventbridge, refuse_zone, seconds_last_error

MONTHS: Final = (
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
)
WEEKDAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")

_ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class _CronField(Record, frozen=True):
    """A cron field's name, values and value names. `allowed` and `period` are hints for error messages."""

    name: str
    values: range
    allowed: str
    period: str
    names: tuple[str, ...] = ()


class NewLine(Record, frozen=True):
    """The stored form of a typed line."""

    stored: str
    ambiguity: str
    """The error if schedulers read the typed line differently, or "". Only a schedule that has the line may keep it."""


_FIELDS: Final = (
    _CronField("second", range(60), "0 to 59, as in 30 or */10", "every(seconds={})"),
    _CronField("minute", range(60), "0 to 59, as in 30, */5 or 0,30", "every(minutes={})"),
    _CronField("hour", range(24), "0 to 23, as in 2, */4 or 9-17", "every(hours={})"),
    _CronField("day of the month", range(1, 32), "1 to 31, as in 1, 1-7, 15W or L for the last", "every(days={})"),
    _CronField("month", range(1, 13), "1 to 12 or JAN to DEC", "'FREQ=MONTHLY;INTERVAL={}'", MONTHS),
    _CronField("weekday", range(7), "0 to 7 or SUN to SAT, as in MON-FRI, MON#1 or 5L", "every(weeks=...)", WEEKDAYS),
)
_STEP: Final = re.compile(r"/(\d+)")
_RANGE_OF_ONE: Final = re.compile(r"(?<!\w)(\w+)-\1/\d+")
_RANGE: Final = re.compile(r"(\w+)(?:-(\w+))?(?:/0*([1-9][0-9]?))?")
_TIME_OF_DAY: Final = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9]))?")


@lru_cache(maxsize=4_096)
def parse_cron(text: str) -> str:
    """Return the normalized fields of a stored line. Raises `InvalidInputError` if it is invalid or never due."""
    return _checked(text, six_fields(_expanded(text).upper()))


@lru_cache(maxsize=4_096)
def parse_new_cron(text: str) -> NewLine:
    """Like `parse_cron`, but for a new schedule: accept more spellings, and reject a step larger than its field.

    Schedules already registered with such a step keep running.
    """
    refuse_zone(text)
    refuse_eventbridge(text)
    error = seconds_last_error(text, _meaning)
    return NewLine(_new_line(text), error or days_error(_expanded(text), _meaning))


def _meaning(text: str) -> object:
    try:
        return cron_line(_new_line(text)).meaning
    except InvalidInputError:
        return None


def _new_line(text: str) -> str:
    fields = [_respelled(index, field) for index, field in enumerate(six_fields(_expanded(text).upper()))]
    line = _checked(text, fields)
    for kind, field in zip(_FIELDS, fields, strict=True):
        for step in map(int, _STEP.findall(_RANGE_OF_ONE.sub("", field))):
            if step > (most := len(kind.values)):
                raise InvalidInputError(
                    f"cron line {text.strip()!r:.200} has {field!r:.80} as its {kind.name}: a step must be from 1 to "
                    f"{most}, as in */{most}; for a longer period use {kind.period.format(step)}"
                )
    return line


def daily_line(time_of_day: object) -> str | None:
    """Return the cron line for a time of day such as `02:30`, or None if it is not one."""
    match = _TIME_OF_DAY.fullmatch(str(time_of_day))
    return match and f"{int(match[3] or 0) or ''} {int(match[2])} {int(match[1])} * * *".strip()


def _expanded(text: str) -> str:
    """Return five or six fields with one blank between them, expanding an `@` alias."""
    fields = text.split()
    line = " ".join(fields)
    if alias := _ALIASES.get(line.lower()):
        return alias
    if line.lower() == "@reboot":
        why = "is not supported: to run something when a worker starts, use @mq.on_startup"
    elif line.startswith("@"):
        why = f"is not a known alias: use {', '.join(_ALIASES)} or @every 5m"
    elif len(fields) in (5, 6):
        return line
    elif daily := daily_line(line):
        why = f'is a time of day: to run daily at that time, write cron("{daily}")'
    else:
        why = (
            f"has {len(fields)} fields; expected five (minute, hour, day of the month, month, weekday) as in "
            "'30 2 * * *', or six with the seconds first"
        )
        if len(fields) > 6:
            why += "; remove any command or year (start= and end= limit the years)"
        else:
            why += f", or an RRULE, @every 5m or one of {', '.join(_ALIASES)}"
    raise InvalidInputError(f"cron line {text!r:.200} {why}")


def _checked(text: str, fields: list[str]) -> str:
    for index, field in enumerate(fields):
        if not field_values(index, field):
            raise _wrong_field(text, index)
    if field_values(SECOND, fields[SECOND]) == frozenset({0}) and not QUARTZ_DAY.search(fields[DAY_OF_MONTH]):
        fields = fields[1:]
    # Reduce a range of one value, such as 5-5/3, to that value. Some versions of cronsim would read it as 5/3, which
    # continues to the end of the field's range.
    line = _RANGE_OF_ONE.sub(r"\1", " ".join(fields))
    if cron_line(line).first_day(0) is None:
        raise InvalidInputError(
            f"cron line {text!r:.200} would never run: that day does not occur in those months; use L for the last day "
            "of each month"
        )
    return line


def _wrong_field(text: str, index: int) -> InvalidInputError:
    field, hint = six_fields(text)[index], _FIELDS[index].allowed
    if re.search(r"\b[HR]\b|~", field.upper()):
        hint += "; to spread the runs, write a fixed time and pass jitter=, in seconds"
    elif "?" in field:
        hint += "; write * for any value"
    if len(text.split()) == 6:
        hint += " (a line with six fields starts with the seconds, and has no year or command)"
    return InvalidInputError(f"cron line {text!r:.200} has {field!r:.80} as its {_FIELDS[index].name}: expected {hint}")


@lru_cache(maxsize=1_024)
def _respelled(index: int, field: str) -> str:
    """Rewrite syntax that Debian's cron rejects but whose meaning is clear, such as `?` and full month names."""
    if field == "?" and index in (DAY_OF_MONTH, WEEKDAY):
        return "*"
    field = re.sub(r"[A-Z]{3,}", lambda word: _short_name(index, word[0]), field)
    return ",".join(_respelled_range(index, term) for term in field.split(","))


def _short_name(index: int, word: str) -> str:
    for number, name in enumerate(map(str.upper, _FIELDS[index].names), 1):
        if f"{name}S".startswith(word):
            return name[:3]
        if index == WEEKDAY and word in (f"{name}L", f"{name[:3]}L"):
            return f"{number}L"
    return word


def _respelled_range(index: int, term: str) -> str:
    """Rewrite one range or step of a cron field in a form that Debian's cron accepts.

    A range that wraps around the end of its field is split, so the hours `22-2` become `22-23,0-2`. A weekday step
    without an end stops at Saturday, so `1/2` becomes `1-6/2` and does not match Sunday (7).
    """
    match = _RANGE.fullmatch(term)
    if match is None or (first := _number(index, match[1])) is None:
        return term
    values, step = _FIELDS[index].values, int(match[3] or 1)
    if step > len(values):
        return term
    if match[2] is None:
        reaches_sunday = index == WEEKDAY and match[3] and 0 < first < 7 and (7 - first) % step == 0
        return f"{first}-6/{step}" if reaches_sunday else term
    last = _number(index, match[2])
    if last is None or first <= last:
        return term
    if step == 1 and first < values[-1] and last > values[0]:
        return f"{first}-{values[-1]},{values[0]}-{last}"
    return ",".join(map(str, [*range(first, values.stop), *range(values.start, last + 1)][::step]))


def _number(index: int, word: str) -> int | None:
    return next((value for value in field_values(index, word) if isinstance(value, int) and value >= 0), None)
