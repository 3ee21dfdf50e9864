"""Detects cron lines that were written for another scheduler, such as Celery or Quartz, and suggests what to write."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, TypeAlias

from echomq.identity.errors import InvalidInputError
from echomq.timetables.time_zones import is_zone

Meaning: TypeAlias = Callable[[str], object]
"""Returns a value that is equal for all lines with the same times in EchoMQ, or None for an invalid line."""

_FROM_SUNDAY: Final = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_WEEKDAY_NUMBER: Final = re.compile(r"(?<![#/0-9])[0-9]+")
_SECONDS_LAST: Final = re.compile(r"\*\S*(?: \S+){4} \*/[0-9]+")
_RRULE: Final = "an RRULE, as in 'FREQ=MONTHLY;BYMONTHDAY=13;BYDAY=FR' for Friday the 13th, or in exclude a function"
_WEEKS: Final = {"1-7": 1, "8-14": 2, "15-21": 3, "22-28": 4}


def refuse_eventbridge(text: str) -> None:
    """Reject an EventBridge line: six fields that end with the year, with a `?` where EchoMQ allows none."""
    fields = re.sub(r"^CRON\((.*)\)$", r"\1", text.strip().upper()).split()
    if len(fields) != 6 or "?" not in (fields[2], fields[4]):
        return
    *times, weekday, year = ("*" if field == "?" else field for field in fields)
    weekday = "SAT" if weekday == "L" else _named(weekday, sunday=1).upper()
    years = "" if year == "*" else f", and limit it to {year:.40} with start= and end="
    raise InvalidInputError(
        f"cron line {text!r:.200} looks like Amazon EventBridge syntax, which begins with the minute, "
        f"ends with the year and counts weekdays from Sunday: write {' '.join([*times, weekday])!r:.200}{years}"
    )


def refuse_zone(text: str) -> None:
    """Reject a line that ends with a time zone, as in GitLab."""
    if len(words := text.split()) > 5 and is_zone(words[-1]):
        raise InvalidInputError(
            f"cron line {text!r:.200} ends with a time zone: "
            f"write {' '.join(words[:-1])!r:.200}, and pass tz={words[-1]!r}"
        )


def seconds_last_error(text: str, meaning: Meaning) -> str:
    """Return the error for a line such as `* * * * * */5`, which probably ends with its seconds, or else "".

    Raise it if the line is valid only in that order.
    """
    fields = text.split()
    moved = " ".join(fields[-1:] + fields[:-1])
    if not _SECONDS_LAST.fullmatch(text) or meaning(moved) in (None, meaning(text)):
        return ""
    error = (
        f"cron line {text!r:.200} seems to end with its seconds, as in SAQ and croniter, but here the seconds come "
        f"first and the weekday last: write {_unambiguous(moved, meaning)!r:.400}"
    )
    if not meaning(text):
        raise InvalidInputError(error)
    return f"{error}. If the last field does mean weekdays, write {_unambiguous(text, meaning)!r:.200}"


def days_error(text: str, meaning: Meaning) -> str:
    """Return the error for a valid line whose days other schedulers read differently, or else ""."""
    *times, day, month, weekday = text.split()
    if day == "?" and _WEEKDAY_NUMBER.search(weekday):
        ours, theirs = (" ".join([*times, day, month, _named(weekday, sunday=sunday)]) for sunday in (0, 1))
        if meaning(ours) != meaning(text):  # 0 and 7 have the same name, so a range such as 0-7 needs its numbers
            ours = text.replace("?", "*")
        error = (
            f"cron line {text!r:.200} looks like Quartz or EventBridge syntax, where weekday 1 is Sunday, but here 1 "
            f"is Monday. If 1 is Sunday, write {theirs!r:.200}. If 1 is Monday, write {ours!r:.200}"
        )
        if len(times) == 3:  # 0.12 refused this too, so there is no stored line to allow for
            raise InvalidInputError(error)
        return error
    if isinstance(either := _unambiguous(text, meaning), str):
        return ""
    # A week of the month can be written as mon#1. For other days, or a range of weekdays, this line is invalid.
    both = " ".join([*times, "*", month, ",".join(f"{each}#{_WEEKS.get(day, 0)}" for each in weekday.split(","))])
    return (
        f"cron line {text!r:.200} has a day and a weekday: cron runs if either matches, but Celery and Spring require "
        f"both. For either, write the lines {either!r:.400}. For both, write {repr(both) if meaning(both) else _RRULE}"
    )


def _unambiguous(text: str, meaning: Meaning) -> str | list[str]:
    """Respell a line with the times that it has in EchoMQ. A line with a day and a weekday becomes a list."""
    *times, day, month, weekday = text.split()
    if day.startswith(("*", "?")) or weekday.startswith(("*", "?")):
        return text.replace("*", "0-59", 1) if _SECONDS_LAST.fullmatch(text) else text
    lines = (" ".join([*times, *days]) for days in ((day, month, "*"), ("*", month, weekday)))
    return [line for line in lines if meaning(line)]  # a line for 31 February would be refused


def _named(weekday: str, *, sunday: int) -> str:
    """Replace the numbers in a weekday field with names, given Sunday's number."""
    names = {0: "sun"} | {number: _FROM_SUNDAY[(number - sunday) % 7] for number in range(1, 8)}
    return _WEEKDAY_NUMBER.sub(lambda number: names.get(int(number[0]), number[0]), weekday)
