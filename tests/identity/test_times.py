"""Parsing and formatting of durations and times."""

from __future__ import annotations

import time

import pytest

from echomq.identity import times
from echomq.identity.errors import InvalidInputError


@pytest.mark.parametrize(
    ("text", "ms"),
    [("500ms", 500), ("90s", 90_000), ("15m", 900_000), ("2h", 7_200_000), ("1.5h", 5_400_000), ("1d12h", 129_600_000)],
)
def test_durations_are_read_as_people_write_them(text: str, ms: int) -> None:
    assert times.parse_duration("--x", text) == ms


@pytest.mark.parametrize("text", ["", "5", "h", "1h 5m", "-1s", "٣s", "1e3s", "nan"])
def test_what_is_no_duration_is_refused(text: str) -> None:
    with pytest.raises(InvalidInputError, match="15m, 2h"):
        times.parse_duration("--x", text)


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        *((None, "-"), (0, "0ms"), (999, "999ms"), (1_000, "1s"), (1_950, "1.9s"), (59_999, "59s"), (60_000, "1m")),
        *((3_661_000, "1h 1m"), (3_605_000, "1h"), (90_000_000, "1d 1h"), (-1_500, "-1.5s")),
    ],
)
def test_durations_are_shown_by_their_two_largest_units(ms: int | None, text: str) -> None:
    assert times.format_duration(ms) == text


def test_instants_beyond_the_calendar_are_shown_as_they_are() -> None:
    assert times.local_and_utc(2**53) == f"{2**53} ms"
    assert times.local_and_utc(None) == "-"
    assert times.local_and_utc(1_704_067_200_000).endswith("2024-01-01 00:00:00.000 UTC") or (
        "(2024-01-01 00:00:00.000 UTC)" in times.local_and_utc(1_704_067_200_000)
    )


def test_tables_show_utc_in_any_time_zone() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        shown = times.utc_text(1_704_067_200_000)
    time.tzset()
    assert shown == "2024-01-01 00:00:00 UTC"
