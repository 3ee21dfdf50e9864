"""Hours that are open or closed whatever the time of day at which a test runs."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from echomq import Hours

ALWAYS = Hours("00:00-24:00", tz="UTC")


def span_from_now(first: float, last: float) -> str:
    """Return the span from and to so many hours from now, in UTC."""
    now = datetime.now(UTC)
    opens, closes = (f"{now + timedelta(hours=each):%H:%M}" for each in (first, last))
    # A span such as 11:00-10:30 may be of a twelve-hour clock, and is refused.
    return f"{opens}-24:00,00:00-{closes}" if "10:00" <= closes < opens < "13:00" else f"{opens}-{closes}"


def hours_from_now(first: float, last: float) -> Hours:
    """Return hours that are open every day, from and to so many hours from now."""
    return Hours(span_from_now(first, last), tz="UTC")
