"""The description of a cron line shows when its runs are not evenly spaced, or leave out short months."""

from __future__ import annotations

import pytest

from echomq import Cron
from echomq.timetables.in_words import line_words


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("0/59 * * * * *", "at seconds 0 and 59 of every minute"),
        ("*/45 * * * *", "at minutes 0 and 45 of every hour"),
        ("30 */13 * * *", "at 00:30 and 13:30 every day"),
        ("*/15 * * * *", "every 15th minute of every hour"),
    ],
)
def test_step_is_described_by_its_values_only_if_its_gaps_are_uneven(line: str, words: str) -> None:
    assert line_words(line) == words


@pytest.mark.parametrize(
    ("line", "words"),
    [
        *((f"0 9 {day} * *", "day of every month that has one") for day in (29, 30, 31, "31W", "L-28")),
        ("0 9 31 1-6 *", "of every month from January through June, if the month has one"),
        ("0 9 30 jan,feb *", "of January and February, if the month has one"),
        ("0 9 15,31 * *", "the 31st day of month, if the month has one"),
        ("0 9 29-31 * *", "through 31, if the month has one"),
        ("0 9 L,31W * *", "of every month, if the month has one"),
        ("FREQ=MONTHLY;BYMONTHDAY=15,31", "31st day of the month, if the month has one, at 00:00"),
        ("FREQ=MONTHLY;BYMONTHDAY=-29", "if the month has one"),
        ("FREQ=MONTHLY;BYDAY=5MO", "on the 5th Monday, if the month has one"),
        ("FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=29", "in February, if the month has one"),
        ("DTSTART:20900131T090000 RRULE:FREQ=MONTHLY", "if the month has one, at 09:00"),
    ],
)
def test_day_that_some_months_lack_is_described_as_such(line: str, words: str) -> None:
    assert words in Cron(line).text


@pytest.mark.parametrize(
    "line",
    [
        *("0 9 28 * *", "0 9 L * *", "0 9 L-27 * *", "0 9 22-31 * *", "0 9 31 jan,mar *", "0 9 30 3-12 *"),
        *("0 9 29 2 *", "FREQ=MONTHLY;BYDAY=4MO", "FREQ=YEARLY;BYDAY=20MO", "FREQ=DAILY;BYMONTHDAY=31"),
        "FREQ=MONTHLY;BYMONTHDAY=28,29,30;BYSETPOS=-1",
    ],
)
def test_description_that_promises_no_missing_day_has_no_condition(line: str) -> None:
    assert "has one" not in Cron(line).text


def test_rule_for_the_30th_or_the_last_day_runs_in_every_month() -> None:
    rule = Cron("DTSTART:20920101T000000 RRULE:FREQ=MONTHLY;BYMONTHDAY=28,29,30;BYSETPOS=-1;BYHOUR=9")
    days = [f"{at:%d}" for at in rule.preview(14)]
    assert days == ["30", "29", *["30"] * 11, "28"]
