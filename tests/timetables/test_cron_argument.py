"""What people give to `cron`: taken for what it plainly means, or refused with the way to write it."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any

import pytest
from cronsim import CronSim

from echomq import Cron, Every, InvalidInputError


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("0 9 * * sat-sun", "0 9 * * 6,0"),
        ("0 9 * * fri-mon", "0 9 * * 5-6,0-1"),
        ("0 22-4/2 * nov-feb *", "0 22,0,2,4 * 11-12,1-2 *"),
        ("0 9 ? january monday, tues", "0 9 * JAN MON,TUE"),
        ("0 9 * jul friL", "0 9 * JUL 5L"),
        ("0 9 * * 1/2", "0 9 * * 1-6/2"),
        ("0 0 9 ? * FRI#3", "0 9 * * FRI#3"),
        ("'0 0 * * *' # nightly, at=0", "0 0 * * *"),
        ("\N{FULLWIDTH DIGIT ZERO} 9\t*\n* mon\N{EN DASH}fri", "0 9 * * MON-FRI"),
        (["@Daily", "0 0 * * *"], "0 0 * * *"),
    ],
)
def test_alternative_cron_spellings_are_normalized(typed: Any, stored: str) -> None:
    assert Cron(typed).timing.definition.line == stored
    start = datetime(2090, 1, 1, 0, 0, 1, tzinfo=UTC)
    assert Cron(typed, start=start).preview(1) == [next(CronSim(stored, start))]


@pytest.mark.parametrize("typed", ["0 9 15W * *", "0 9 L-3 * *", "5 * * * * *", "FREQ=DAILY", ["@daily", "@hourly"]])
def test_extended_syntax_is_not_stored_as_five_fields_and_round_trips(typed: Any) -> None:
    stored = Cron(typed).timing.definition.line
    assert len(stored.split()) != 5
    assert Cron(stored).timing.definition.line == stored


def test_cron_text_may_use_the_every_macro_a_cron_tz_prefix_or_a_dtstart_time_zone() -> None:
    assert Cron("@every 1h30m").timing == Every(minutes=90).timing
    assert Cron("CRON_TZ=Asia/Tokyo 0 9 * * *").timing == Cron("0 9 * * *", tz="Asia/Tokyo").timing
    rule = Cron("DTSTART;TZID=Asia/Tokyo:20900102T090000\nRRULE:FREQ=DAILY;COUNT=1")
    assert rule.preview() == [datetime(2090, 1, 2, tzinfo=UTC)]


@pytest.mark.parametrize(
    ("typed", "way"),
    [
        ("H 9 * * *", "jitter="),
        ("0~30 9 * * *", "jitter="),
        ("? 9 * * *", "write *"),
        ("02:30", 'cron("30 2 * * *")'),
        ("0 0 9 ? * 2", "If 1 is Sunday, write '0 0 9 ? * mon'"),
        ("0 9 * * * 2090", "six fields starts with the seconds"),
        ("0 9 * * * /bin/backup", "no year or command"),
        ("0 9 * * fri #3", "six fields"),
        ("0 9 31W feb *", "would never run"),
        ("*/90 * * * * *", "every(seconds=90)"),
        ("@every 5", "'@every 5m'"),
        (["@every 5m", "@daily"], "a separate schedule"),
        (["TZ=UTC @daily", "TZ=Asia/Tokyo @daily"], "set only one time zone"),
        ([], "is empty"),
        ([["@daily"]], "must be text"),
    ],
)
def test_unsupported_cron_syntax_is_rejected_with_a_suggestion(typed: Any, way: str) -> None:
    with pytest.raises(InvalidInputError, match=re.escape(way)):
        Cron(typed)


def test_multiline_text_is_equivalent_to_a_list_of_cron_lines() -> None:
    rows = "# opening\n0 9 * * mon ,wed\n\n@daily  # backup\n"
    assert Cron(rows).timing == Cron(["0 9 * * mon,wed", "@daily"]).timing
