"""Hours as people type them: which spellings mean the same, and what is refused with the form to write."""

from __future__ import annotations

import pickle
import re
from datetime import date, datetime
from typing import Any
from zoneinfo import ZoneInfo

import holidays
import pytest

from echomq import Hours, InvalidInputError
from echomq.timetables.hours_text import stored_hours

OFFICE = Hours("09:00-17:00", days="mon-fri", tz="Europe/Berlin")


@pytest.mark.parametrize(
    "hours", ["9:00-17:00", "09:00 - 17:00", "09:00 \u2013 17:00", "9:00\u201417:00", " 9:00\u00a0\u2212\u00a017:00\n"]
)
@pytest.mark.parametrize("days", ["Mon-Fri", "MON \u2013 FRI", "Monday-Friday", "Mo-Fr", "MO - fri"])
def test_alternative_spellings_of_hours_and_days_compare_equal(hours: str, days: str) -> None:
    typed = Hours(hours, days=days, tz=ZoneInfo("Europe/Berlin"))
    assert (typed, hash(typed)) == (OFFICE, hash(OFFICE))


@pytest.mark.parametrize(
    ("hours", "days", "stored"),
    [
        ("13:00-17:00, 9:00-12:00", "sat, sun", "09:00-12:00,13:00-17:00;sat,sun;UTC;"),
        ("9:00-17:00", "Tu,We,Th-Sa,Su", "09:00-17:00;tue,wed,thu-sat,sun;UTC;"),
        ("22:00-6:00", "*", "22:00-06:00;*;UTC;"),
        ("09:00-05:00", "1-5", "09:00-05:00;1-5;UTC;"),
        ("18:00-0:00", "mon#1", "18:00-24:00;mon#1;UTC;"),
        ("0:00-24:00", "*", "00:00-24:00;*;UTC;"),
        ("01:00-05:00,7:30-11:00,12:00-12:30", "*", "01:00-05:00,07:30-11:00,12:00-12:30;*;UTC;"),
    ],
)
def test_stored_hours_normalizes_ranges_and_day_names(hours: str, days: str, stored: str) -> None:
    assert stored_hours(hours, days, "UTC", ()) == stored


@pytest.mark.parametrize(
    ("hours", "by_day", "as_typed"),
    [
        ("9:00-5:00", "09:00-17:00", "09:00-05:00"),
        ("09:00-5:30", "09:00-17:30", "09:00-05:30"),
        ("12:00-1:00", "12:00-13:00", "12:00-01:00"),
        ("9:00-12:00,1:00-5:00", "13:00-17:00", "01:00-05:00"),
        ("11:00-10:00", "11:00-22:00", "11:00-24:00,00:00-10:00"),
    ],
)
def test_ambiguous_12_hour_range_is_rejected_with_both_interpretations(hours: str, by_day: str, as_typed: str) -> None:
    with pytest.raises(InvalidInputError, match=f"write '{by_day}' if you meant that, or '{as_typed}' if not"):
        Hours(hours, tz="UTC")


def test_every_range_suggested_by_an_error_is_accepted() -> None:
    times = [f"{hour}:{minute}" for hour in range(1, 13) for minute in ("00", "30")]
    offered: set[str] = set()
    for hours in (f"{opens}-{closes}" for opens in times for closes in times if opens != closes):
        try:
            stored_hours(hours, "*", "UTC", ())
        except InvalidInputError as error:
            offered.update(re.findall(r"'([0-9:,-]*)' if", str(error)))
    assert len(offered) > 500
    for hours in offered:
        stored_hours(hours, "*", "UTC", ())


@pytest.mark.parametrize(
    ("hours", "more", "said"),
    [
        *(
            (each, {}, "as in '09:00-17:00'")
            for each in ("9-17", "9am-5pm", "9:00 AM - 5:00 PM", "09:00", "", "9.00-17.00")
        ),
        *((each, {}, "24-hour times") for each in ("25:00-26:00", "24:00-06:00", "09:00-24:30", "09:00-17:60")),
        ("09:00-12:00;13:00-17:00", {}, "09:00-12:00,13:00-17:00"),
        ("Mon-Fri 09:00-17:00", {}, "pass the days separately, as in days="),
        ("09:00-09:00", {}, "for the whole day, write '00:00-24:00'"),
        (9, {}, "hours must be a string such as '09:00-17:00', not 9"),
        ("09:00-17:00," * 100, {}, "at most 1,000"),
        *(("09:00-17:00", {"days": each}, "such as 'mon-fri'") for each in ("workdays", "mon fri", "", "mon;fri", "8")),
        ("09:00-17:00", {"days": ["mon"]}, "days must be a string"),
        ("09:00-17:00", {"tz": "PST"}, "America/Los_Angeles"),
        ("09:00-17:00", {"tz": None}, "tz must be the IANA name"),
        ("09:00-17:00", {"exclude": 25}, "exclude must be"),
        ("09:00-17:00", {"days": "sat", "exclude": "* * * * sat"}, "have no opening time in the next two years"),
        ("09:00-17:00", {"exclude": "* 8-18 * * *"}, "have no opening time in the next two years"),
        (
            "09:00-17:00",
            {"exclude": (date(2020, 1, 1), date(2200, 1, 1))},
            "have no opening time in the next two years",
        ),
    ],
)
def test_bad_input_is_refused_with_its_cause(hours: Any, more: dict[str, Any], said: str) -> None:
    with pytest.raises(InvalidInputError, match=re.escape(said)):
        Hours(hours, **{"tz": "UTC"} | more)


def test_hours_are_closed_on_excluded_holidays() -> None:
    office = Hours("09:00-17:00", tz="America/New_York", exclude=holidays.country_holidays("US"))
    zone, year = ZoneInfo("America/New_York"), datetime.now(ZoneInfo("UTC")).year + 1
    assert office.next_open(datetime(year, 7, 4, tzinfo=zone)).date() > date(year, 7, 4)
    assert office.next_open(datetime(year, 7, 8, tzinfo=zone)) == datetime(year, 7, 8, 9, tzinfo=zone)
    assert repr(office) == "<hours 09:00-17:00 in America/New_York, with exclusions>"


def test_hours_support_pickle_equality_and_repr_and_reject_naive_datetimes() -> None:
    assert pickle.loads(pickle.dumps(OFFICE)) == OFFICE != Hours("09:00-17:00", tz="Europe/Berlin")
    assert repr(OFFICE) == "<hours 09:00-17:00 on mon-fri in Europe/Berlin>"
    with pytest.raises(InvalidInputError, match="naive"):
        OFFICE.next_open(datetime(2027, 1, 1))  # noqa: DTZ001
