"""`Hours`: the hours in which a job may start. The logic is in `timetables/`, which is imported on first use."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, tzinfo

from echomq.app.time_arguments import DaysOff, instant_ms
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import wall_clock_ms
from echomq.times.milliseconds import utc_datetime


class Hours:
    """The hours in which a job may start, for `during=`. They are in local time, and the end time is exclusive.

    Args:
        hours: Times of the 24-hour clock, such as `"09:00-17:00"` or `"09:00-12:00,13:00-17:00"`. Hours that pass
            midnight, such as `"22:00-06:00"`, belong to the weekday on which they open.
        tz: The time zone, as an IANA name or a `ZoneInfo`.
        days: The weekday field of a cron line, such as `"mon-fri"`, which may also be written `"Mo-Fr"`.
            Default: every day.
        exclude: What to leave out, as for a schedule: dates, cron lines, or a calendar such as `holidays.US()`. The
            next two years of a calendar are read immediately.

    Raises:
        InvalidInputError: The hours cannot be parsed, or do not open within two years.

    Example:
        ```python
        from echomq import Hours
        from tasks import send

        office = Hours("09:00-17:00", days="mon-fri", tz="Asia/Tokyo")
        send.options(during=office).enqueue("ada@example.org")
        print("It goes out at", office.next_open())
        ```
    """

    __slots__ = ("_stored",)

    def __init__(
        self, hours: str, /, *, tz: str | tzinfo, days: str = "*", exclude: DaysOff | Sequence[DaysOff] = ()
    ) -> None:
        from echomq.timetables.hours_text import stored_hours

        self._stored = stored_hours(hours, days, tz, exclude)
        self.next_open()

    def __repr__(self) -> str:
        from echomq.timetables.hours_text import hours_words

        return f"<hours {hours_words(self._stored)}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Hours) and self._stored == other._stored

    def __hash__(self) -> int:
        return hash(self._stored)

    @property
    def internal_text(self) -> str:
        """The hours as they are stored in a job's envelope."""
        return self._stored

    def next_open(self, at: datetime | None = None) -> datetime:
        """Return `at` (default: now) if it is within the hours, or else their next opening time, in their time zone."""
        from echomq.timetables.hours_opening import opening_ms
        from echomq.timetables.hours_text import parts_of
        from echomq.timetables.time_zones import local_time

        at_ms = wall_clock_ms() if at is None else instant_ms("at", at)
        return local_time(utc_datetime(opening_ms(self._stored, at_ms)), parts_of(self._stored)[2])


def stored_text(keyword: str, value: Hours) -> str:
    """Check the option `during`, and return its text for the envelope."""
    if not isinstance(value, Hours):
        raise InvalidInputError(
            f"{keyword} must be an Hours object, such as Hours('09:00-17:00', tz='Asia/Tokyo'), not {value!r:.200}"
        )
    return value.internal_text
