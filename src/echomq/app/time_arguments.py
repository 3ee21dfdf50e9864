"""Convert datetimes and durations to milliseconds, rounding up so that nothing runs early."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, timedelta
from functools import lru_cache
from numbers import Real
from typing import Any, Final, Protocol, TypeAlias, TypedDict

from echomq.app.did_you_mean import check_keywords
from echomq.app.migration_hints import IN_RETRY
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import MAX_SPAN_MS
from echomq.times.milliseconds import EPOCH, MS

_ZERO: Final = timedelta(0)
_SECOND: Final = timedelta(seconds=1)
_YEAR: Final = timedelta(days=365)
_MAX_SPAN: Final = timedelta(milliseconds=MAX_SPAN_MS)
_UNIX_TIMES: Final = (52 * _YEAR, 99 * _YEAR)
"""The years from 2022 to 2068. The range is fixed, so that a program doesn't begin to raise on some date."""

Seconds: TypeAlias = float | timedelta
"""A duration: a number of seconds or a timedelta."""


class Days(Protocol):
    """Any container that supports `day in container`, such as a calendar of holidays."""

    def __contains__(self, day: Any, /) -> bool: ...


DaysOff: TypeAlias = date | tuple[date, date] | str | Days | Callable[[date], bool]


class SpanDict(TypedDict, total=False):
    """Keyword arguments for a duration. They add up."""

    weeks: float
    days: float
    hours: float
    minutes: float
    seconds: float
    milliseconds: float


_KEYWORDS: Final = tuple(SpanDict.__annotations__)
_NO_PARTS: Final = SpanDict()
_CALENDAR_UNITS: Final = {"month": "0 0 1 * *", "quarter": "0 0 1 */3 *", "year": "0 0 1 1 *"}
_NO_LIMIT: Final = "for no limit, use math.inf"
UNIT_HINTS: Final = {
    word: f'{unit}s differ in length: use cron("{line}") to run every {unit}, at(...) for a date, or days= for a fixed '
    "duration"
    for unit, line in _CALENDAR_UNITS.items()
    for word in (unit, f"{unit}s")
}
"""Error hints for the calendar units that a duration does not accept."""


def instant_ms(what: str, when: datetime) -> int:
    """Convert an aware datetime to Unix ms, rounded up. Times before 1970 become 0."""
    return max(0, unix_ms(what, when))


def unix_ms(what: str, when: datetime) -> int:
    """Convert an aware datetime to Unix ms, rounded up.

    Do this before comparing or subtracting: Python uses wall-clock time when two datetimes have the same zone.
    """
    if not isinstance(when, datetime):
        raise InvalidInputError(
            f"{what} takes an aware datetime, not {type(when).__name__}: {when!r:.200}; {_instant_hint(what, when)}"
        )
    if type(when).__name__ == "NaTType":
        raise InvalidInputError(f"{what} got pandas.NaT (a missing time): pass an aware datetime")
    if when.utcoffset() is None:
        raise InvalidInputError(
            f"{what} takes an aware datetime, but {when!r} is naive: add a time zone, as in datetime.now(UTC) or "
            "when.replace(tzinfo=ZoneInfo('Europe/Berlin'))"
        )
    if (localize := getattr(when.tzinfo, "localize", None)) and when.tzname() == "LMT":
        # When passed as `tzinfo=`, a pytz zone uses its 19th-century offset, such as +00:53 for Berlin.
        when = localize(when.replace(tzinfo=None))
    elif isinstance(zone := getattr(when.tzinfo, "key", None), str):  # a ZoneInfo, which prefers the system's rules
        _zone_data_check()(zone, when)
    return _ceil_ms(when - EPOCH)


@lru_cache(maxsize=1)  # saves each send the import statement
def _zone_data_check() -> Callable[[str, datetime], None]:
    with suppress(ImportError):  # a finalizer may send while Python exits, when nothing can be imported
        from echomq.timetables.zone_data import warn_if_outdated  # imported late: most senders name no zone

        return warn_if_outdated
    return lambda _name, _when: None


def _instant_hint(what: str, given: object) -> str:
    if isinstance(given, str):
        return "parse the string, including its time zone, as in datetime.fromisoformat('2026-12-24T18:00Z')"
    if isinstance(given, date):
        return f"add a time and a time zone, as in datetime({given.year}, {given.month}, {given.day}, 9, tzinfo=UTC)"
    span = f"for a duration, use {'after(...)' if what == 'at' else 'datetime.now(UTC) + timedelta(...)'}"
    return f"{span}; for a Unix timestamp, use datetime.fromtimestamp(..., UTC)" if isinstance(given, Real) else span


def duration(what: str, span: Seconds | None, parts: SpanDict = _NO_PARTS) -> timedelta:
    """Validate a duration given as seconds, a timedelta or keywords. The maximum is `MAX_SPAN_MS`."""
    check_keywords(what, parts, _KEYWORDS, (UNIT_HINTS | IN_RETRY) if what == "Retry" else UNIT_HINTS)
    if span is not None and parts:
        raise InvalidInputError(f"{what} takes either a duration or keywords such as minutes=5, not both")
    return _check_maximum(what, _sum_of(what, parts) if span is None else _as_timedelta(what, span))


def _unless_unix_time(what: str, span: timedelta) -> timedelta:
    """Return a duration that was given as a number, or raise if that number looks like a Unix time."""
    if _UNIX_TIMES[0] <= span < _UNIX_TIMES[1]:
        raise InvalidInputError(
            f"{what} takes a duration, but got what looks like a Unix time: subtract time.time(), or if you mean "
            f"{span // _YEAR} years, write timedelta(days={span.days})"
        )
    return span


def _as_timedelta(what: str, span: object) -> timedelta:
    if isinstance(span, timedelta):
        return span
    if isinstance(span, bool) or not isinstance(span, Real):
        raise InvalidInputError(
            f"{what} must be a timedelta or a number of seconds, not {type(span).__name__}: {span!r:.200}"
            f"{_span_hint(what, span)}"
        )
    try:
        seconds = timedelta(seconds=float(span))
    except ValueError, OverflowError:
        raise InvalidInputError(f"{what} must be a finite duration, not {span!r:.200} seconds") from None
    return _unless_unix_time(what, seconds)


def _span_hint(what: str, given: object) -> str:
    if what == "after" and isinstance(given, date):
        return "; for a point in time, use at(...)"
    if what in ("after", "every") and isinstance(given, str):
        return "; for a cron line, use cron(...)" if "*" in given or "@" in given else f"; write {what}(minutes=5)"
    return ""


def _sum_of(what: str, parts: SpanDict) -> timedelta:
    if not parts:
        raise InvalidInputError(f"{what} needs a duration, as in {what}(minutes=5) or {what}(timedelta(minutes=5))")
    given = ", ".join(f"{unit}={value!r:.200}" for unit, value in parts.items())
    if any(isinstance(value, bool) for value in parts.values()):
        raise InvalidInputError(f"{what}({given}) is not a valid duration: pass numbers, not True or False")
    try:
        numbers: dict[str, Any] = {unit: float(n) if isinstance(n, Real) else n for unit, n in parts.items()}
        span = timedelta(**numbers)
    except (TypeError, ValueError, OverflowError) as error:
        raise InvalidInputError(f"{what}({given}) is not a valid duration: {error}") from None
    return _unless_unix_time(what, span) if parts.keys() <= {"seconds", "milliseconds"} else span


def span_ms(what: str, delta: Seconds | None, parts: SpanDict = _NO_PARTS) -> int:
    """Convert a positive duration to ms, rounded up."""
    span = duration(what, delta, parts)
    if span <= _ZERO:
        raise InvalidInputError(f"{what} needs a positive duration, not {_as_seconds(span)}")
    return _ceil_ms(span)


def wait_ms(what: str, span: Seconds | None, parts: SpanDict = _NO_PARTS) -> int:
    """Convert a wait to ms, rounded up. Zero or less means now, and gives 0."""
    return max(0, _ceil_ms(duration(what, span, parts)))


def limit_ms(what: str, span: Seconds) -> int:
    """Convert a positive limit to ms, rounded up. `math.inf` gives the longest span."""
    if span == math.inf:
        return MAX_SPAN_MS
    if (span := _as_timedelta(what, span)) <= _ZERO:
        raise InvalidInputError(f"{what} needs a positive duration, not {_as_seconds(span)}; {_NO_LIMIT}")
    return span_ms(what, span)


def timeout_seconds(timeout: Seconds | None) -> float | None:
    """Convert a caller's timeout to seconds. None means wait forever, and 0 means check once."""
    return None if timeout is None or timeout == math.inf else wait_ms("timeout", timeout) / 1_000


def period_ms(what: str, delta: Seconds | None, parts: SpanDict = _NO_PARTS) -> int:
    """Convert a positive period to ms. Fractions are rejected, because a rounded period would drift."""
    span = duration(what, delta, parts)
    if span <= _ZERO:
        raise InvalidInputError(f"{what} needs a positive period, not {_as_seconds(span)}")
    if span % MS:
        raise InvalidInputError(f"{what} needs a whole number of milliseconds, not {_as_seconds(span)}")
    return span // MS


def nonnegative_ms(what: str, span: Seconds) -> int:
    """Convert a duration of zero or more to ms, rounded up. `math.inf` gives the longest span."""
    if span == math.inf:
        return MAX_SPAN_MS
    span = _as_timedelta(what, span)
    if span < _ZERO:
        advice = f"; {_NO_LIMIT}" if what == "result_ttl" else ""  # RQ writes -1 for that
        raise InvalidInputError(f"{what} must be zero or more, not {_as_seconds(span)}{advice}")
    return _ceil_ms(_check_maximum(what, span))


def _ceil_ms(span: timedelta) -> int:
    return span // MS + (1 if span % MS else 0)


def _check_maximum(what: str, span: timedelta) -> timedelta:
    if span > _MAX_SPAN:
        raise InvalidInputError(f"{what} is {_as_seconds(span)}; the maximum is {MAX_SPAN_MS} ms")
    return span


def _as_seconds(span: timedelta) -> str:
    """Format as exact seconds: str(timedelta(seconds=-1)) is the confusing "-1 day, 23:59:59"."""
    seconds, rest = divmod(abs(span), _SECOND)
    digits = f"{seconds}.{rest.microseconds:06d}".rstrip("0").rstrip(".")
    return f"{'-' if span < _ZERO else ''}{digits} s"
