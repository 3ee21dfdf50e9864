"""Comparing timetables, and saying them in words."""

from __future__ import annotations

from datetime import UTC, date, datetime

import pytest

from echomq import Cron, Every
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.timetables.timetable import Timetable, describe, is_readable


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        (Timetable("0 1 * * *", "UTC"), Timetable("00 01 */1 JAN-DEC 1-7", "Etc/UTC"), True),
        (Timetable("0 1 * * *"), Timetable("0 1 1-31 * MON"), True),
        (Timetable("0 1 */2 * MON"), Timetable("0 1 1-31/2 * MON"), False),
        (Timetable("0 1 * * 7", "Europe/Rome"), Timetable("0 1 * * SUN", "Europe/Vatican"), True),
        (Timetable("0 1 * * *", "Europe/London"), Timetable("0 1 * * *", "UTC"), False),
        (Timetable("0 * * * *"), Timetable("0 0-23 * * *"), True),
        (Timetable("0 * * * *", "Europe/Rome"), Timetable("0 0-23 * * *", "Europe/Rome"), False),
        (Timetable("0 1 * * * | FREQ=DAILY"), Timetable("BYHOUR=0;FREQ=DAILY;INTERVAL=1 | 0 1 * * *"), True),
        (Timetable(every_ms=10, base_ms=3), Timetable(every_ms=10, base_ms=23), True),
        (Timetable(every_ms=10, base_ms=3), Timetable(every_ms=10, base_ms=4), False),
    ],
)
def test_same_times_compares_run_times_regardless_of_spelling(one: Timetable, other: Timetable, same: bool) -> None:
    assert one.same_times(other) is other.same_times(one) is same


def test_stored_cron_line_with_legacy_steps_keeps_its_run_times() -> None:
    sunday_ms = int(datetime(2027, 1, 3, tzinfo=UTC).timestamp()) * 1_000
    assert Timetable("*/90 0 * * 1/2", "UTC").is_slot(sunday_ms)


@pytest.mark.parametrize(
    ("line", "exclude"), [("soon", ""), ("FREQ=", ""), ("0 0 * * *", "2027-02-30"), ("@daily", "x")]
)
def test_corrupt_schedule_definition_is_described_as_unreadable(line: str, exclude: str) -> None:
    definition = ScheduleDefinition(b"", line=line, exclude=exclude)
    assert not is_readable(definition)
    assert describe(definition).startswith("Unreadable")


@pytest.mark.parametrize(
    ("schedule", "text"),
    [
        (Cron("0 9 * * mon-fri", tz="Asia/Tokyo"), "At 09:00 on Monday through Friday (Asia/Tokyo)"),
        (
            Cron("0 9 11,21,22,31 1 *"),
            "At 09:00 on the 11th, the 21st, the 22nd, and the 31st day of month in January (UTC)",
        ),
        (Cron("0 9 15W * *"), "At 09:00 on the weekday nearest to the 15th day of every month (UTC)"),
        (Cron("FREQ=MONTHLY;BYDAY=-1FR;BYHOUR=9"), "Every month on the last Friday at 09:00 (UTC)"),
        (Every(minutes=90, after_end=True), "90 minutes after the last run has ended"),
        (
            Every(hours=1, exclude=[date(2027, 1, 1), lambda day: day.day == 13]),
            "Every hour, except on 2027-01-01 and on the days of a calendar (UTC)",
        ),
    ],
)
def test_schedule_text_describes_the_schedule_in_english(schedule: Cron | Every, text: str) -> None:
    assert schedule.text == text
