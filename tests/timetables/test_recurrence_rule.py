"""RRULEs: their start and end, and what is refused. test_timetable_brute_force.py has the rest."""

from __future__ import annotations

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from echomq import Cron, InvalidInputError
from echomq.timetables.timetable import Timetable

MONDAY = datetime(2090, 3, 13, 9, 0, 0, 500, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("rule", "runs"),
    [
        ("FREQ=WEEKLY;INTERVAL=2;BYDAY=MO", "03-13 09, 03-27 09, 04-10 09"),
        ("rrule:freq=monthly; byday=mo,tu,we,th,fr; bysetpos=-1;", "03-31 09, 04-28 09, 05-31 09"),
        ("FREQ=MONTHLY;BYDAY=MO,3FR", "03-13 09, 03-17 09, 03-20 09"),
        ("FREQ=HOURLY;COUNT=2", "03-13 09, 03-13 10"),
        ("FREQ=DAILY;UNTIL=20900314", "03-13 09, 03-14 09"),
        ("FREQ=DAILY;UNTIL=20900314T080000Z", "03-13 09, 03-14 09"),
        ("FREQ=DAILY;UNTIL=20900314T080000", "03-13 09"),
        ("FREQ=DAILY;UNTIL=99991231T235959", "03-13 09, 03-14 09, 03-15 09"),
    ],
)
def test_rrule_runs_from_start_in_local_wall_clock_time(rule: str, runs: str) -> None:
    assert ", ".join(f"{at:%m-%d %H}" for at in Cron(rule, start=MONDAY, tz="Europe/Berlin").preview(3)) == runs


def test_next_rrule_run_is_found_without_iterating_from_the_start() -> None:
    rule = Cron("FREQ=SECONDLY;INTERVAL=7", start=datetime(1970, 1, 1, tzinfo=UTC))
    assert Timetable.of(rule.timing.definition).after(7 * 10**12) == 7 * 10**12 + 7_000


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("FREQ=WEEKLY;INTERVAL=2;BYDAY=MO", "needs a start: pass an aware datetime as start="),
        ("FREQ=DAILY;COUNT=3", "needs a start: pass an aware datetime as start="),
        ("FREQ=MONTHLY", "does not specify a day"),
        ("FREQ=SECONDLY;BYMONTH=2;BYMONTHDAY=30", "would never run"),
        ("FREQ=SECONDLY;INTERVAL=2;BYSECOND=1;DTSTART=20270101", "would never run"),
        ("FREQ=WEEKLY;BYDAY=MO;BYSETPOS=2", "would never run"),
        ("FREQ=DAILY;INTERVAL=0", "'0' as its INTERVAL: expected 1 to"),
        ("FREQ=DAILY;BYHOUR=24", "'24' as its BYHOUR: expected 0 to 23"),
        ("FREQ=WEEKLY;BYDAY=2MO", "with FREQ=MONTHLY"),
        ("FREQ=DAILY;UNTIL=20270230", "as in 20271231"),
        ("FREQ=DAILY;COUNT=1;UNTIL=20270101", "both COUNT and UNTIL"),
        ("FREQ=DAILY\nEXRULE:FREQ=WEEKLY", "exclude="),
        ("FREQ=DAILY;HOUR=9", "unknown part 'HOUR'"),
        ("FREQ=BIWEEKLY", "one of YEARLY"),
    ],
)
def test_invalid_rrule_is_rejected(rule: str, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        Cron(rule)
