"""When hours next open, against a search minute by minute."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from echomq import Hours

CLOCK_CHANGES = {
    "Europe/Berlin": ("2027-03-28", "2027-10-31"),
    "America/New_York": ("2027-03-14", "2027-11-07"),
    "America/Santiago": ("2027-04-04", "2027-09-05"),  # at midnight
    "Australia/Lord_Howe": ("2027-04-04", "2027-10-03"),  # by half an hour
    "Pacific/Apia": ("2011-12-30",),  # by a whole day
}
DAYS = {"*": range(7), "mon-fri": range(5), "sat,sun": (5, 6), "fri-mon": (4, 5, 6, 0), "sun": (6,)}
MINUTE, DAY = timedelta(minutes=1), 1_440


def written(opens: int, closes: int) -> str:
    return "-".join(f"{each // 60 % 24:02}:{each % 60:02}" for each in (opens, closes))


@pytest.mark.slow
@pytest.mark.parametrize("tz", CLOCK_CHANGES)
def test_next_open_matches_a_minute_by_minute_search(tz: str) -> None:
    draw, zone = random.Random(tz), ZoneInfo(tz)
    for _ in range(100):
        change = datetime.fromisoformat(f"{draw.choice(CLOCK_CHANGES[tz])}T00:00Z")
        starts = [draw.choice((draw.randrange(240), draw.randrange(DAY))) for _ in range(draw.randint(1, 3))]
        spans = [(opens, opens + draw.choice((1, 20, 45, 90, 480, 1_200))) for opens in starts]
        days, day_off = draw.choice([*DAYS]), (change + timedelta(days=draw.randint(-2, 4))).date()
        hour_off = draw.choice([each for each in range(24) if each != starts[0] // 60])
        text = ",".join(written(*each) for each in spans)
        hours = Hours(text, days=days, tz=tz, exclude=[day_off, f"* {hour_off} * * *"])
        at = first = change + MINUTE * draw.randint(-2_000, 2_000)
        while True:
            local = first.astimezone(zone)
            minute = local.hour * 60 + local.minute
            days_back = [back for opens, closes in spans for back in (0, 1) if opens <= minute + back * DAY < closes]
            is_open = any((local.weekday() - back) % 7 in DAYS[days] for back in days_back)
            if is_open and local.date() != day_off and local.hour != hour_off:
                break
            first += MINUTE
        assert hours.next_open(at).astimezone(UTC) == first, (hours, day_off, hour_off, at)


def test_hours_stay_closed_in_a_dst_gap_and_open_twice_in_a_repeated_hour() -> None:
    night = Hours("02:10-02:40", tz="Europe/Berlin")

    def opens(at: str) -> str:
        return night.next_open(datetime.fromisoformat(at)).isoformat()

    assert opens("2027-03-28T00:00+01:00") == "2027-03-29T02:10:00+02:00"
    assert opens("2027-10-31T00:00+02:00") == "2027-10-31T02:10:00+02:00"
    assert opens("2027-10-31T02:40+02:00") == "2027-10-31T02:10:00+01:00"
    assert opens("2027-10-31T02:39:59.999+01:00") == "2027-10-31T02:39:59.999000+01:00"
