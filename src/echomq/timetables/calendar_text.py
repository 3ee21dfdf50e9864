"""Reads a repeating event as calendars export it (RFC 5545): folded lines, parameters, Windows zones and EXDATE."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from datetime import date, datetime, tzinfo
from textwrap import dedent
from typing import Final, NamedTuple

from echomq.identity.errors import InvalidInputError
from echomq.timetables.recurrence_rule import RecurrenceRule
from echomq.timetables.time_zones import windows_zone, zone
from echomq.timetables.wall_clock import DAY, date_of, wall_of

_FOLD: Final = re.compile(
    r"\r?\n[ \t](?![ \t]*(?:#|(?:RRULE|DTSTART|DTEND|EXDATE|FREQ|INTERVAL|COUNT|UNTIL|WKST|BY[A-Z]+) ?[:;=]))",
    re.IGNORECASE,
)
"""Matches the line break and indent with which iCalendar continues (folds) a long line.

An indented line that starts with a comment, a property or a part of an RRULE does not count as a continuation.
"""
_PARAMETERS: Final = r'((?:;[\w-]+=(?:"[^"]*"|[^";:]*))*)'
_START: Final = re.compile(rf"DTSTART{_PARAMETERS}:", re.IGNORECASE)
_EXDATE: Final = re.compile(rf"EXDATE{_PARAMETERS}[:=] ?([^\s;]*)", re.IGNORECASE)
_END: Final = re.compile(rf"(?:DTEND|DURATION){_PARAMETERS}:[^\s;]*", re.IGNORECASE)
_TZID: Final = re.compile(r';TZID=("[^"]*"|[^;]*)', re.IGNORECASE)
_MOMENT: Final = re.compile(r"[1-9][0-9]{7}(T[0-9]{6}Z?)?")
_TIMING: Final = re.compile(r"(?:DTSTART|RRULE|EXDATE|EXRULE|RDATE)[:;]", re.IGNORECASE)


class CalendarRule(NamedTuple):
    """An RRULE from a calendar, split into the rule itself, the time zone of its DTSTART, and its EXDATEs.

    `line` has no parameters such as TZID. Each EXDATE is a date, a naive local datetime or an aware datetime.
    """

    line: str
    tz: str | None
    exdates: tuple[date, ...]


def unfolded(text: str) -> str:
    """Join the folded lines of a rule. For a whole event or calendar, keep only the recurrence lines."""
    text = dedent(re.sub(r"\r+\n", "\n", text.removeprefix("\N{BYTE ORDER MARK}")))  # Windows can double the \r
    if "BEGIN:VEVENT" not in text.upper():
        return _FOLD.sub("", text) if "FREQ" in _FOLD.sub("", text).upper() else text
    # Read only the event, because the calendar's VTIMEZONE has RRULEs too.
    _, *events = re.split(r"(?im)^BEGIN:VEVENT\s*$", text := re.sub(r"\n[ \t]", "", text))
    if len(events) != 1:
        raise InvalidInputError(
            f"the calendar has {len(events)} events, counting each moved occurrence: pass exactly one, from "
            "BEGIN:VEVENT to END:VEVENT, and indent a line further than the first only if it continues the previous "
            "line"
        )
    event = re.split(r"(?im)^END:VEVENT", events[0])[0]
    if re.search(rf"(?im)^STATUS{_PARAMETERS}: *CANCEL", event) or re.search(
        rf"(?im)^METHOD{_PARAMETERS}: *CANCEL", text
    ):
        raise InvalidInputError("the event is cancelled: cancel() its schedule, or for one occurrence exclude that day")
    lines = [line for line in event.split("\n") if _TIMING.match(line)]
    if not any(line.upper().startswith("RRULE") for line in lines):
        raise InvalidInputError("the event has no RRULE, so it does not repeat: for a single run use job.at(...)")
    return "\n".join(lines)


def calendar_rule(line: str) -> CalendarRule:
    """Extract the time zone and the EXDATEs from a single-line rule."""
    exdates = [_moment(text, _zone_in(match[1])) for match in _EXDATE.finditer(line) for text in match[2].split(",")]
    line = _END.sub("", _EXDATE.sub("", line))
    start = _START.search(line)
    return CalendarRule(_START.sub("DTSTART:", line), start and _zone_in(start[1]), tuple(exdates))


def _zone_in(parameters: str) -> str | None:
    if (match := _TZID.search(parameters)) is None:
        return None
    name = match[1].strip("\"'")
    return windows_zone(name) or name


def _moment(text: str, tz: str | None) -> date:
    text = text.upper()
    try:
        if not _MOMENT.fullmatch(text):
            raise ValueError
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidInputError(
            f"EXDATE must be a date or a time, such as 20271224 or 20271224T090000, not {text!r:.80}"
        ) from None
    if "T" not in text:
        return moment.date()
    return moment.replace(tzinfo=zone(tz)) if tz and not moment.tzinfo else moment


def days_off(rule: RecurrenceRule, tz: tzinfo, exdates: Iterable[date]) -> list[date]:
    """Return the days that the EXDATEs exclude. As in a calendar, an EXDATE that matches no occurrence is ignored."""
    days: list[date] = []
    named = defaultdict[int, set[int]](set)
    for exdate in exdates:
        if isinstance(exdate, datetime):
            day, second = divmod(
                wall_of((exdate.astimezone(tz) if exdate.tzinfo else exdate).replace(tzinfo=None)), DAY
            )
            named[day].add(second)
        else:
            days.append(exdate)
    for day, seconds in named.items():
        if times := set(rule.times_on(day)):
            if times <= seconds:
                days.append(date_of(day))
            elif times & seconds:
                raise InvalidInputError(
                    f"an EXDATE excludes only some of the {len(times)} runs on {date_of(day)}, but a schedule can "
                    "exclude only whole days: list all the runs on that day, or remove that EXDATE"
                )
    return days
