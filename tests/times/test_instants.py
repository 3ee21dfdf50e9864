"""Times as people write them."""

from __future__ import annotations

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from echomq.errors import InvalidInputError
from echomq.times.instants import parse_instant

SATURDAY = datetime(2027, 3, 27, 12, tzinfo=ZoneInfo("Europe/Berlin"))
"""The day before the clocks go forward."""


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("now", "03-27T12:00+01"),
        ("18:00", "03-27T18:00+01"),
        ("6 PM", "03-27T18:00+01"),
        ("12am", "03-28T00:00+01"),
        ("9:00", "03-28T09:00+02"),
        ("18:00:00 CET (17:00 UTC)", "03-27T18:00+01"),
        ("2027-03-28 09:00:00 GMT+2 (07:00 UTC)", "03-28T09:00+02"),
        ("11:30 UTC", "03-27T11:30Z"),
        ("today 9:00", "03-27T09:00+01"),
        (" Tomorrow  at 9:00:30", "03-28T09:00:30+02"),
        ("9am tomorrow", "03-28T09:00+02"),
        ("noon on Monday", "03-29T12:00+02"),
        ("sat 13:00", "03-27T13:00+01"),
        ("saturday 9:00", "04-03T09:00+02"),
        ("2027-1-4 9:00", "01-04T09:00+01"),
        ("2027-01-04", "01-04T00:00+01"),
        ("2027-01-04T09:00:00.5Z", "01-04T09:00:00.5Z"),
        ("2027-10-31T02:30:00+01:00", "10-31T01:30Z"),
    ],
)
def test_parse_instant_accepts_clock_times_weekdays_and_dates(text: str, meant: str) -> None:
    assert parse_instant("--at", text, SATURDAY) == datetime.fromisoformat(f"2027-{meant}")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("2:30", r"does not exist in Europe/Berlin.* or 2027-03-28T03:30:00\+02:00"),
        ("2027-10-31 2:30", r"occurs twice .*02:30:00\+02:00 or .*02:30:00\+01:00"),
        *((each, "is not a time") for each in ("", "9", "25:00", "13pm", "soon", "2027-02-30", "9:00 PST")),
        ("5m", "is a duration, not a time"),
        ("in 5 minutes", "use --after 5m"),
        ("0001-01-01", "is not a time"),
    ],
)
def test_parse_instant_rejects_invalid_and_ambiguous_times(text: str, says: str) -> None:
    with pytest.raises(InvalidInputError, match=says):
        parse_instant("--at", text, SATURDAY)


def test_time_that_the_dashboard_has_printed_in_another_zone_is_refused():
    with pytest.raises(InvalidInputError, match=r"not a time in Europe/Berlin: .* '09:00 UTC'"):
        parse_instant("when", "18:00:00 GMT+9 (09:00 UTC)", SATURDAY)
