"""Parses the `since` and `until` of a search, from Python values or from text that a user typed."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import date, datetime, time
from typing import Final, NamedTuple

from echomq.app.time_arguments import Seconds, instant_ms, span_ms
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.validation import MAX_MS
from echomq.times.instants import is_span, parse_instant
from echomq.times.milliseconds import format_duration, parse_duration, utc_text

_END_OF_DAY: Final = time(23, 59, 59, 999_000)


class Bound(NamedTuple):
    """An instant in Unix ms or, if `ago` is set, a number of ms before now by the server's clock."""

    ms: int
    ago: bool = False

    def at(self, now_ms: int) -> int:
        return now_ms - self.ms if self.ago else self.ms

    def __str__(self) -> str:
        return f"{format_duration(self.ms)} ago" if self.ago else utc_text(self.ms)


@dataclass(frozen=True, slots=True)
class TimeRange:
    """From `since` to `until`, both included. None leaves that end open."""

    since: Bound | None = None
    until: Bound | None = None

    def __bool__(self) -> bool:
        return self.since is not None or self.until is not None

    def __str__(self) -> str:
        return " ".join(f"{word} {end}" for word, end in (("since", self.since), ("until", self.until)) if end)

    def fixed(self, now_ms: int) -> TimeRange:
        """Return the range as two instants, which stay the same however long a search takes."""
        return TimeRange(*(end and Bound(end.at(now_ms)) for end in (self.since, self.until)))

    def has(self, ms: int | None, now_ms: int) -> bool:
        """Whether an instant is in the range. None (unknown) matches only a range that is open at both ends."""
        if ms is None:
            return not self
        return (not self.since or self.since.at(now_ms) <= ms) and (not self.until or ms <= self.until.at(now_ms))


ANY_TIME: Final = TimeRange()
LAST_HOUR: Final = TimeRange(Bound(3_600_000, ago=True))


def time_range(since: datetime | Seconds | None, until: datetime | Seconds | None) -> TimeRange:
    """Build a range from timezone-aware datetimes, or from durations before now."""
    return _check_order(TimeRange(_bound("since", since), _bound("until", until)), datetime.now().astimezone())


def typed_range(since: str | None, until: str | None, now: datetime, prefix: str = "") -> TimeRange:
    """Parse a range. Each end is a duration before now (`12h`), or a time or day in the time zone of `now`.

    An ambiguous time means its most recent occurrence. A day without a time covers that whole day.
    """
    ends = (
        None if since is None else typed_bound(f"{prefix}since", since, now),
        None if until is None else typed_bound(f"{prefix}until", until, now, _END_OF_DAY),
    )
    if ends[0] and ends[0].at(now_ms := instant_ms("now", now)) > now_ms:
        raise InvalidInputError(f"{prefix}since {since!r:.100} is in the future: a search can only start in the past")
    return _check_order(TimeRange(*ends), now)


def typed_bound(what: str, text: str, now: datetime, day_at: time = time.min) -> Bound:
    """Parse one end of a range, as `typed_range` describes. A day without a time means that day at `day_at`."""
    if is_span(span := text.strip().removesuffix(" ago")):
        return Bound(parse_duration(what, span), ago=True)
    return Bound(instant_ms(what, parse_instant(what, text, now, day_at=day_at, past=True)))


def _bound(name: str, given: datetime | Seconds | None) -> Bound | None:
    if given is None:
        return None
    if isinstance(given, date | str):
        return Bound(instant_ms(name, given))
    return Bound(MAX_MS if given == math.inf else span_ms(name, given), ago=True)


def _check_order(times: TimeRange, now: datetime) -> TimeRange:
    now_ms = instant_ms("now", now)
    if times.since and times.until and times.since.at(now_ms) > times.until.at(now_ms):
        raise InvalidInputError(f"the time range ({times}) is empty: since must be earlier than until")
    return times
