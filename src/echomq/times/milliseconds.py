"""Converts milliseconds to and from datetimes and text: `2026-01-05 09:00:00 UTC`, `1h30m`, `10/s`."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from echomq.identity.errors import InvalidInputError

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MS: Final = timedelta(milliseconds=1)

MAX_MS: Final = 2**53 - 1
"""The largest time or duration. Times are stored as sorted-set scores, which are doubles (protocol §4)."""

MAX_PERIOD_MS: Final = 2**46
"""The longest rate period that every server accepts as a key's expiry.

The scripts ignore a longer period in a queue's `meta` hash.
"""

_UNITS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_PART: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d|w)")
_DURATION: Final = re.compile(rf"{_PART.pattern}(?: ?{_PART.pattern})*")
_UNIT_WORD: Final = re.compile(r"(?<![a-z])(msec|millisecond|sec|second|min|minute|hr|hour|day|week)s?(?![a-z])")


def instant(ms: int | None) -> datetime | None:
    """Convert Unix ms to a UTC datetime. Return None if `ms` is None or out of range for a datetime."""
    try:
        return None if ms is None else EPOCH + ms * MS
    except OverflowError:
        return None


def utc_datetime(ms: int) -> datetime:
    """Convert Unix ms to a UTC datetime. A value that is out of range becomes `datetime.max`."""
    return instant(ms) or datetime.max.replace(tzinfo=UTC)


def span(ms: int | None) -> timedelta | None:
    """Convert ms to a timedelta. Return None if `ms` is None or too large for a timedelta."""
    try:
        return None if ms is None else ms * MS
    except OverflowError:
        return None


def as_ms(time: datetime | timedelta | None) -> int | None:
    """Convert a datetime or a timedelta to milliseconds: the inverse of `instant` and `span`."""
    return None if time is None else (time - EPOCH if isinstance(time, datetime) else time) // MS


def utc_text(ms: int | None) -> str:
    """Format a Unix time in UTC, like the worker's log."""
    if (moment := instant(ms)) is None:
        return "-" if ms is None else f"{ms} ms"
    return f"{moment:%Y-%m-%d %H:%M:%S} UTC"


def local_and_utc(ms: int | None) -> str:
    """Format a Unix time in this machine's zone, and to the millisecond in UTC."""
    if (moment := instant(ms)) is None:
        return utc_text(ms)
    utc = f"{moment:%Y-%m-%d %H:%M:%S.%f}"[:-3] + " UTC"
    try:
        here = moment.astimezone()
    except OSError:  # Windows knows its zone only from 1970 to 3000
        return utc
    return f"{here:%Y-%m-%d %H:%M:%S %Z} ({utc})" if here.utcoffset() else utc


def parse_duration(what: str, text: str) -> int:
    """Parse a duration such as `90s`, `1d12h` or `1h 30m` into milliseconds."""
    if not _DURATION.fullmatch(text):
        raise InvalidInputError(f"{what} {text!r:.100} is not a duration: write it as 500ms, 90s, 15m, 2h, 7d or 1d12h")
    total = sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(text))
    if total > MAX_MS:
        raise InvalidInputError(f"{what} {text!r:.100} is too long: the maximum is {MAX_MS} ms")
    return round(total)


def parse_rate(text: str, what: str = "--rate") -> tuple[int, int] | None:
    """Parse a rate such as `10/s`, `10/min` or `100/5 minutes` into (jobs, period in ms); `none` gives None."""
    if text == "none":
        return None
    given = f"{what} {text!r:.100}"
    number, slash, written = (part.strip() for part in text.partition("/"))
    if not slash or not (digits := re.fullmatch("0*([1-9][0-9]*)", number)):
        raise InvalidInputError(f"{given} is not a rate: write it as 10/s, 100/1m or 5000/1h, or none for no limit")
    if float(digits[1]) > MAX_MS:  # compare as a float, because `int` rejects a string of thousands of digits
        raise InvalidInputError(f"{given} allows too many jobs: the maximum is {MAX_MS}; use none for no limit")
    period = re.sub("(?<=[0-9]) (?=[a-z])", "", _UNIT_WORD.sub(_short_unit, written))
    period = period if period[:1].isdigit() else f"1{period}"
    if not _DURATION.fullmatch(period):
        raise InvalidInputError(
            f"{given}: {written!r:.100} is not a duration: write the rate as 10/s, 100/1m or 10/500ms"
        )
    period_ms = parse_duration(f"the period of {what}", period)
    if period_ms < 1:
        raise InvalidInputError(f"{given} must have a period of at least 1ms")
    if period_ms > MAX_PERIOD_MS:
        raise InvalidInputError(f"{given} must have a period of at most {MAX_PERIOD_MS}ms")
    return int(digits[1]), period_ms


def _short_unit(word: re.Match[str]) -> str:
    return "ms" if word[1] in ("msec", "millisecond") else word[1][0]


def format_duration(ms: int | None) -> str:
    """Format a duration using its two largest units."""
    if ms is None:
        return "-"
    if ms < 0:
        return "-" + format_duration(-ms)
    if ms < 1_000:
        return f"{ms}ms"
    seconds = ms // 1_000
    if seconds < 10 and ms % 1_000:
        return f"{ms // 100 / 10:.1f}s"
    parts: list[str] = []
    for name, size in (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)):
        count, seconds = divmod(seconds, size)
        if count:
            parts.append(f"{count}{name}")
        elif parts:
            break
    return " ".join(parts[:2])
