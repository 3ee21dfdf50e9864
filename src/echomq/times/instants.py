"""Read times as people write them (`18:00`, `tomorrow 9:00`, ISO 8601), and show them with their zone."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final

from echomq.identity.errors import InvalidInputError

_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_WRITTEN: Final = re.compile(
    r"(?P<day>\d{4}-\d\d?-\d\d?(?!\d)|[a-z]+)?(?:t| at | )?"
    r"(?:(?P<hour>\d\d?)(?=:| ?[ap]m)(?P<rest>:\d\d(?::\d\d(?:[.,]\d+)?)?)? ?(?P<half>[ap]m)?"
    r" ?(?P<offset>z|utc|[+-]\d\d(?::?\d\d)?)?)?",
    re.ASCII,
)
_DAY_LAST: Final = re.compile(r"^(\d.*?) (?:on )?([a-z]+day|tomorrow)$")
_BESIDE_UTC: Final = re.compile(r" [a-z]\S* \((\d\d:\d\d) utc\)$")
"""How the dashboard ends a local time: `15:00:00 CET (14:00 UTC)`."""
_PAST_FORMS: Final = (
    "write a duration such as 12h, or a time such as 18:00, yesterday, 'monday 9:00', '2027-01-04 9:00'"
)
_SPAN: Final = re.compile(r"(?:in |\+)\d.*|(?:\d+[smhdw])+")
_FORMS: Final = "write it as 18:00, 'tomorrow 9:00', 'monday 9:00', '2027-01-04 9:00' or 2027-01-04T09:00+01:00"
_FLAG_FORMS: Final = f"{_FORMS}, and set the time zone with --tz"


def is_span(text: str) -> bool:
    """Whether `text` is a duration, such as `90s` or `1d12h`, rather than a point in time."""
    return re.fullmatch(r"(?:[0-9.]+(?:ms|[smhdw]) ?)+", text) is not None


def parse_instant(option: str, text: str, now: datetime, *, day_at: time = time.min, past: bool = False) -> datetime:
    """Read an instant in the zone of `now`, and return it in UTC.

    A time without a date, or with a weekday, means the next such time, or the most recent one if `past` is set. A day
    without a time means `day_at` on that day. Raises `InvalidInputError` for invalid text, and for a time that a clock
    change skips or repeats.
    """
    given, words = f"{option} {text!r:.100}", " ".join(text.lower().split())
    forms = _PAST_FORMS if past else _FLAG_FORMS if option.startswith("--") else _FORMS
    if words == "now":
        return now.astimezone(UTC)
    if option == "--at" and _SPAN.fullmatch(words):
        raise InvalidInputError(f"{given} is a duration, not a time: use --after 5m for a delay, or {_FLAG_FORMS}")
    words, *in_utc = _BESIDE_UTC.split(words)
    found = _WRITTEN.fullmatch(_DAY_LAST.sub(r"\2 \1", re.sub(r"\bnoon\b", "12:00", words)))
    if not words or found is None:
        raise InvalidInputError(f"{given} is not a time: {forms}")
    try:
        clock = day_at if found["hour"] is None else _time_of(found)
        zone = clock.tzinfo or now.tzinfo
        days = _days(found["day"], now.astimezone(zone).date(), -1 if past else 1)
        choices = [datetime.combine(day, clock, zone) for day in days]
        # When looking back, a day that was given without a time counts as past as soon as it starts, even if the time
        # `day_at` has not come yet.
        if past:
            fitting = (choice for choice in choices if found["hour"] is None or min(_utc_candidates(choice)) <= now)
        else:
            fitting = (choice for choice in choices if max(_utc_candidates(choice)) > now)
        when = next(fitting, choices[-1])
        first, second = _utc_candidates(when)
    except (ValueError, OverflowError) as error:
        raise InvalidInputError(f"{given} is not a time ({error}): {forms}") from None
    if first != second and found["hour"] is not None:
        earlier, later = (reading.astimezone(zone).isoformat() for reading in sorted((first, second)))
        why = "occurs twice" if first < second else "does not exist"
        raise InvalidInputError(f"{given} {why} in {zone}, because the clocks change then: write {earlier} or {later}")
    if in_utc and in_utc[0] != f"{first:%H:%M}":
        raise InvalidInputError(f"{given} is not a time in {zone}: write the time in UTC, as in '{in_utc[0]} UTC'")
    return first


def _time_of(found: re.Match[str]) -> time:
    hour = int(found["hour"])
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with am or pm, the hour must be from 1 to 12")
        hour = hour % 12 + 12 * (found["half"] == "pm")
    offset = found["offset"] or ""
    return time.fromisoformat(f"{hour:02}{found['rest'] or ':00'}{'Z' if offset.isalpha() else offset}")


def _days(word: str | None, today: date, step: int) -> list[date]:
    """Return the days that a word may mean, the nearest first. `step` is 1 to look ahead and -1 to look back."""
    coming = [today + timedelta(step * days) for days in range(8)]
    if word is None:
        return coming[:2]
    if word[0].isdigit():
        return [date(*map(int, word.split("-")))]
    if word in ("today", "tomorrow"):
        return [today + timedelta(word == "tomorrow")]
    if word == "yesterday" and step < 0:
        return [coming[1]]
    if len(word) >= 3 and (days := [day for day in coming if _WEEKDAYS[day.weekday()].startswith(word)]):
        return days
    raise ValueError(f"{word!r:.40} is not a day")


def _utc_candidates(when: datetime) -> tuple[datetime, datetime]:
    """Convert a local time to UTC with the offsets before and after a clock change. Usually both results are equal."""
    return when.astimezone(UTC), when.replace(fold=1).astimezone(UTC)


def in_zone(when: datetime, zone: tzinfo) -> str:
    """Write an instant as `Mon 2027-01-04 09:00:00 CET`."""
    try:
        when = when.astimezone(zone)
    except OverflowError:  # the local time would be after the year 9999
        when = when.astimezone(UTC)
    return f"{when:%a %Y-%m-%d %H:%M:%S %Z}"
