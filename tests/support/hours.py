"""Hours that are open or closed whatever the time of day at which a test runs."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from echomq import Hours

ALWAYS = Hours("00:00-24:00", tz="UTC")


def span_from_now(first: float, last: float) -> str:
    """Return the time span from `first` to `last` hours from now, in UTC."""
    now = datetime.now(UTC)
    return "-".join(f"{now + timedelta(hours=each):%H:%M}" for each in (first, last))


def hours_from_now(first: float, last: float) -> Hours:
    """Return hours that are open daily from `first` to `last` hours from now."""
    return Hours(span_from_now(first, last), tz="UTC")
