"""Converts the argument of `cron(...)` to its stored form: cron lines or a period, and the time zone."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, tzinfo
from typing import Final, cast

from echomq.identity.errors import InvalidInputError
from echomq.protocol.limits import MAX_CALENDAR, within
from echomq.times.milliseconds import utc_datetime
from echomq.timetables.calendar_text import CalendarRule, calendar_rule, days_off, unfolded
from echomq.timetables.cron_syntax import NewLine, parse_new_cron
from echomq.timetables.next_run import SEPARATOR, CronSlots
from echomq.timetables.recurrence_rule import is_rule, recurrence_rule
from echomq.timetables.time_zones import zone
from echomq.timetables.wall_clock import DAY

_QUOTES: Final = (
    "\"'`\N{LEFT SINGLE QUOTATION MARK}\N{RIGHT SINGLE QUOTATION MARK}"
    "\N{LEFT DOUBLE QUOTATION MARK}\N{RIGHT DOUBLE QUOTATION MARK}"
)
_COMMENT: Final = re.compile(r"(?:^|\s)#(?! *[1-5] *$).*", re.MULTILINE)  # "fri #3" is not a comment
_JOINER: Final = re.compile(r" ?([,;=/-]) ?")
_NAMED_ZONE: Final = re.compile(r"^(?:CRON_)?TZ=(\S+) ", re.IGNORECASE)
_UTC_START: Final = re.compile(r"(DTSTART[:=][0-9T]+)Z", re.IGNORECASE)
_UNITS_S: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": DAY, "w": 7 * DAY}
_SPAN_PART: Final = re.compile(r" ?([0-9]{1,15}(?:\.[0-9]+)?) ?(ms|[smhdw])")


@dataclass(frozen=True, slots=True)
class TypedLines:
    """Normalized cron lines, the time zone given in them or by `tz=`, and the EXDATEs of a rule."""

    lines: tuple[str, ...]
    tz: str | None
    exdates: tuple[date, ...] = ()

    def period_seconds(self) -> float | None:
        """Return the period of `@every 5m`, or None for other lines."""
        line = next((line for line in self.lines if line.lower().startswith("@every")), None)
        if line is None:
            return None
        if len(self.lines) > 1:
            raise InvalidInputError(f"{line!r:.80} cannot be in a list of cron lines: make it a separate schedule")
        span = line[len("@every") :]
        if not span or _SPAN_PART.sub("", span):
            raise InvalidInputError(
                f"cron line {line!r:.80} needs a duration in {', '.join(_UNITS_S)}, as in '@every 5m' or "
                "'@every 1h30m'; or use every(minutes=5)"
            )
        return sum(float(number) * _UNITS_S[unit] for number, unit in _SPAN_PART.findall(span))

    def stored(self, tz: str, start_ms: int | None) -> str:
        """Validate the lines and return their stored form. An RRULE without DTSTART counts from `start_ms`."""
        lines = (_stored_rule(n, zone(tz), start_ms) if is_rule(n) else parse_new_cron(n).stored for n in self.lines)
        return SEPARATOR.join(dict.fromkeys(lines))

    def ambiguous(self) -> list[NewLine]:
        """Return the lines that schedulers read differently."""
        return [line for typed in self.lines if not is_rule(typed) and (line := parse_new_cron(typed)).ambiguity]

    def days_off(self, stored: str, tz: str) -> list[date]:
        """Return the days that the rule's EXDATEs exclude. `stored` is the stored form of the schedule's cron lines."""
        if not self.exdates:
            return []
        if SEPARATOR in stored or not is_rule(stored):
            raise InvalidInputError(
                "an EXDATE belongs to one RRULE, but a schedule's exclusions apply to all its lines: make the rule a "
                "separate schedule, or pass the days as exclude=[date(2026, 12, 24), ...]"
            )
        return days_off(recurrence_rule(stored), zone(tz), self.exdates)


def typed_lines(given: object, tz: str | None) -> TypedLines:
    """Normalize a cron line or a list of lines. Raises `InvalidInputError` for other input or conflicting zones."""
    many = isinstance(given, Sequence) and not isinstance(given, (str, bytes))
    lines: list[str] = []
    exdates: list[date] = []
    items = cast("Sequence[object]", given if many else [given])
    within("cron line", "".join(item for item in items if isinstance(item, str)), MAX_CALENDAR)
    for typed in items:
        if not isinstance(typed, str):
            raise InvalidInputError(
                f"a cron line must be text such as '30 2 * * *', not {type(typed).__name__}: {typed!r:.80}"
            )
        text = unfolded(typed)
        # A line break may separate whole cron lines, but also the fields of one line or the parts of a rule.
        rows = [row for row in map(tidied, text.splitlines()) if row] if "\n" in text else []
        are_lines = len(rows) > 1 and all(row.count(" ") >= 4 or row.startswith("@") for row in rows)
        for raw_line in rows if are_lines else tidied(text).split(SEPARATOR):
            line, named, left_out = _without_zone(raw_line)
            if named and tz and named != tz:
                raise InvalidInputError(
                    f"cron line {text!r:.200} uses the time zone {named}, but its schedule uses {tz}: set only one "
                    "time zone, with tz="
                )
            lines.append(line)
            exdates += left_out
            tz = tz or named
    if not lines:
        raise InvalidInputError("the list of cron lines is empty: pass at least one, as in ['0 9 * * mon-fri']")
    return TypedLines(tuple(lines), tz, tuple(exdates))


def tidied(text: str) -> str:
    """Remove a comment, quotes and extra spaces, and convert full-width characters and en dashes to ASCII."""
    text = _COMMENT.sub("", unicodedata.normalize("NFKC", text).replace("\N{EN DASH}", "-"))
    line = " ".join(text.split()).strip(f" {_QUOTES}")
    # In an RRULE, remove the spaces around all separators. In a cron line a space can matter, as in "0 9 -1 * * *", so
    # remove spaces only next to a comma, or if they are on both sides of a dash.
    return (
        _JOINER.sub(r"\1", line)
        if "FREQ" in line.upper()
        else line.replace(", ", ",").replace(" ,", ",").replace(" - ", "-")
    )


def _without_zone(line: str) -> CalendarRule:
    match = _NAMED_ZONE.match(line)
    rule = calendar_rule(line[match.end() :] if match else line)
    if named := (match[1].strip(_QUOTES) if match else rule.tz):
        if rule.tz not in (None, named):
            raise InvalidInputError(f"cron line {line!r:.200} names two time zones, {named} and {rule.tz}: remove one")
        return rule._replace(tz=named)
    line, in_utc = _UTC_START.subn(r"\1", rule.line)
    return rule._replace(line=line, tz="UTC" if in_utc else None)


def _stored_rule(typed: str, tz: tzinfo, start_ms: int | None) -> str:
    """Return a rule as one list of parts, with its DTSTART, and with COUNT turned into UNTIL."""
    text = typed.upper().replace("DTSTART:", "DTSTART=").replace("RRULE:", "")
    parts = text.replace(";", " ").split()
    if start_ms is not None and "DTSTART=" not in text:
        parts.append(f"DTSTART={_rule_time(start_ms, tz)}")
    else:
        start_ms = None
    line = ";".join(parts)
    rule, slots = recurrence_rule(line), CronSlots(line, tz)
    last_ms = slots.after((rule.start - DAY) * 1_000 if start_ms is None else start_ms - 1)
    if last_ms is None:
        raise InvalidInputError(
            f"RRULE {typed!r:.200} would never run: no time from its start onwards matches all of its parts; remove "
            "one of them"
        )
    if rule.count is None:
        return line
    for _ in range(rule.count - 1):
        if (following := slots.after(last_ms)) is None:
            break
        last_ms = following
    # Write UNTIL as a local time, which stays correct if the zone's rules change. But use UTC for a rule that also runs
    # in the hour that a clock change repeats, because a local time is ambiguous there.
    until = f"{_rule_time(last_ms, UTC)}Z" if rule.follows_clock else _rule_time(last_ms, tz)
    return re.sub(r"COUNT=[^;]+", f"UNTIL={until}", line)


def _rule_time(at_ms: int, tz: tzinfo) -> str:
    try:
        return f"{utc_datetime(at_ms).astimezone(tz):%Y%m%dT%H%M%S}"
    except OverflowError:
        raise InvalidInputError("the start of the RRULE is after the year 9999: use an earlier start") from None
