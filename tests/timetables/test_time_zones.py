"""Zones as people give them."""

from __future__ import annotations

from datetime import UTC, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest
import pytz

from echomq import InvalidInputError
from echomq.timetables.time_zones import zone_name


def test_zone_name_accepts_zoneinfo_pytz_and_utc_objects() -> None:
    assert zone_name(ZoneInfo("Asia/Tokyo")) == zone_name(pytz.timezone("Asia/Tokyo")) == "Asia/Tokyo"
    assert zone_name(UTC) == zone_name(pytz.utc) == "UTC"


@pytest.mark.parametrize(
    ("given", "offered"),
    [
        ("GMT+2", "'Etc/GMT-2'"),
        ("-08:00", r"'Etc/GMT\+8'"),
        ("UTC+5:30", "Asia/Kolkata"),
        (timezone(timedelta(hours=1)), "'Etc/GMT-1'"),
        ("PST", "nearest: America/Los_Angeles$"),
        ("IST", "nearest: Asia/Kolkata, Asia/Jerusalem, Europe/Dublin$"),
        ("JST", "nearest: Asia/Tokyo$"),
        ("XST", "name the largest city"),
        ("Europe/Belrin", "nearest: Europe/Berlin$"),
        ("Eurpe/Berlin", "nearest: Europe/Berlin$"),
        ("Tokio", "nearest: Asia/Tokyo$"),
        ("Asia/Mumbai", "name the largest city"),
        ("America/Portland", "name the largest city"),
        ("America/San_Francisco", "name the largest city"),
        ("Pacific Standard Time", "write 'America/Los_Angeles'$"),
        (" Europe/Berlin ", "nearest: Europe/Berlin$"),
    ],
)
def test_invalid_time_zone_error_suggests_the_intended_iana_name(given: object, offered: str) -> None:
    with pytest.raises(InvalidInputError, match=offered):
        zone_name(given)
