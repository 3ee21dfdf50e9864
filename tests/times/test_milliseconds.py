"""Parsing and formatting of durations and times."""

from __future__ import annotations

import time

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.times import milliseconds


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("500ms", 500),
        ("90s", 90_000),
        ("15m", 900_000),
        ("2h", 7_200_000),
        ("1.5h", 5_400_000),
        ("1d 12h", 129_600_000),
        ("1d12h", 129_600_000),
    ],
)
def test_parse_duration_accepts_units_fractions_and_combinations(text: str, ms: int) -> None:
    assert milliseconds.parse_duration("--x", text) == ms


@pytest.mark.parametrize("text", ["", "5", "h", "1h  5m", "1h ", "-1s", "٣s", "1e3s", "nan"])
def test_parse_duration_rejects_invalid_text(text: str) -> None:
    with pytest.raises(InvalidInputError, match="15m, 2h"):
        milliseconds.parse_duration("--x", text)


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        *((None, "-"), (0, "0ms"), (999, "999ms"), (1_000, "1s"), (1_950, "1.9s"), (59_999, "59s"), (60_000, "1m")),
        *((3_661_000, "1h 1m"), (3_605_000, "1h"), (90_000_000, "1d 1h"), (-1_500, "-1.5s")),
    ],
)
def test_durations_are_shown_by_their_two_largest_units(ms: int | None, text: str) -> None:
    assert milliseconds.format_duration(ms) == text


def test_out_of_range_timestamp_is_shown_as_raw_milliseconds() -> None:
    assert milliseconds.local_and_utc(2**53) == f"{2**53} ms"
    assert milliseconds.local_and_utc(None) == "-"
    assert milliseconds.local_and_utc(1_704_067_200_000).endswith("2024-01-01 00:00:00.000 UTC") or (
        "(2024-01-01 00:00:00.000 UTC)" in milliseconds.local_and_utc(1_704_067_200_000)
    )


def test_utc_text_ignores_the_local_time_zone() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        shown = milliseconds.utc_text(1_704_067_200_000)
    time.tzset()
    assert shown == "2024-01-01 00:00:00 UTC"


@pytest.mark.parametrize(
    ("periods", "period_ms"),
    [
        ("ms, msec, millisecond", 1),
        ("s, sec, second, 1000 milliseconds", 1_000),
        ("m, min, minute, 60secs, 60 s", 60_000),
        ("h, hr, hour, 60 minutes, 60mins", 3_600_000),
        ("1h30m, 1hour30min, 1.5 hours", 5_400_000),
        ("d, day, 24hrs", 86_400_000),
        ("w, week, 7 days", 604_800_000),
    ],
)
def test_parse_rate_accepts_common_unit_spellings(periods: str, period_ms: int) -> None:
    for period in periods.split(", "):
        assert milliseconds.parse_rate(f"10/{period}") == milliseconds.parse_rate(f"010 / {period}") == (10, period_ms)


@pytest.mark.parametrize(
    ("rate", "why"),
    [
        ("10/month", "'month' is not a duration"),
        ("10/M", "not a duration"),
        ("10/m s", "not a duration"),
        ("10/1 0s", "not a duration"),
        ("10/", "not a duration"),
        ("0/min", "not a rate"),
        ("²/min", "not a rate"),
        pytest.param("9" * 5_000 + "/s", "too many jobs", id="long count"),
        pytest.param("1/" + "9" * 5_000 + "s", "too long", id="long period"),
    ],
)
def test_parse_rate_rejects_an_invalid_rate_with_a_short_message(rate: str, why: str) -> None:
    with pytest.raises(InvalidInputError, match=why) as raised:
        milliseconds.parse_rate(rate)
    assert len(str(raised.value)) < 300
