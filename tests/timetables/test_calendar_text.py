"""A repeating event is read as calendars export it, or refused for its true cause."""

from __future__ import annotations

from datetime import UTC, date
from textwrap import indent

import pytest

from echomq import Cron, InvalidInputError

BERLIN = "DTSTART;TZID=Europe/Berlin:20900102T090000\r\n"

OUTLOOK = """\N{BYTE ORDER MARK}BEGIN:VCALENDAR
BEGIN:VTIMEZONE
TZID:W. Europe Standard Time
BEGIN:STANDARD
DTSTART:16011028T030000
RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=10
END:STANDARD
END:VTIMEZONE
BEGIN:VEVENT
DESCRIPTION:Room #4 | bring the
 RRULE:FREQ=HOURLY of the agenda
DTEND;TZID="W. Europe Standard Time":20900102T093000
DTSTART;TZID="W. Europe Standard Time":20900102T090000
EXDATE;TZID="W. Europe Standard Time":20900103T090000,2090010
\t4T090000
RRULE:FREQ=DAILY;COUNT=4
BEGIN:VALARM
TRIGGER:-PT15M
END:VALARM
END:VEVENT
END:VCALENDAR
"""


def runs(text: str | list[str], **options) -> list[str]:
    return [f"{at.astimezone(UTC):%d %H}" for at in Cron(text, **options).preview(3)]


@pytest.mark.parametrize("text", [OUTLOOK, OUTLOOK.replace("\n", "\r\n"), indent(OUTLOOK[1:], "    ")])
def test_full_icalendar_export_is_parsed_into_its_event(text: str) -> None:
    assert runs(text) == ["02 08", "05 08"]


def test_icalendar_line_folding_is_accepted_at_any_position() -> None:
    text = f"{BERLIN}RRULE:FREQ=DAILY;INTERVAL=2;WKST=SU\r\nEXDATE;TZID=Europe/Berlin:20900104T090000"
    for place in range(1, len(text)):
        if "\n" not in text[place - 1 : place + 2]:
            assert runs(f"{text[:place]}\r\n {text[place:]}") == ["02 08", "06 08", "08 08"], place


@pytest.mark.parametrize("blank", [" ", "\t", "    "])
def test_indented_rule_lines_are_not_treated_as_folded(blank: str) -> None:
    text = f"{BERLIN}{blank}RRULE:FREQ=DAILY\n{blank}INTERVAL=2\n{blank}# every other day"
    assert runs(text) == ["02 08", "04 08", "06 08"]


@pytest.mark.parametrize(
    ("parameters", "hour"),
    [
        (";VALUE=DATE-TIME;TZID=Asia/Tokyo", "00"),
        (";TZID=Asia/Tokyo;VALUE=DATE-TIME", "00"),
        (';X-NOTE="a;b:c";TZID="Asia/Tokyo"', "00"),
        (";TZID=Pacific Standard Time", "17"),
    ],
)
def test_tzid_is_found_among_other_dtstart_parameters(parameters: str, hour: str) -> None:
    assert runs(f"DTSTART{parameters}:20900102T090000\nDURATION:PT1H\nRRULE:FREQ=DAILY")[0] == f"02 {hour}"


@pytest.mark.parametrize(
    "exdate",
    [
        "EXDATE:20900103T080000Z",
        "EXDATE:20900103T090000",
        "EXDATE;VALUE=DATE:20900103",
        "EXDATE;TZID=Pacific/Honolulu:20900102T220000",
        "EXDATE:20900103T090000\nEXDATE:20900104T100000",  # the second names no occurrence
    ],
)
def test_exdate_excludes_its_occurrence(exdate: str) -> None:
    text = f"{BERLIN}{exdate}\nRRULE:FREQ=DAILY"
    assert runs(text) == ["02 08", "04 08", "05 08"]
    assert runs(text, exclude=date(2090, 1, 4)) == ["02 08", "05 08", "06 08"]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (f"{BERLIN}RRULE:FREQ=HOURLY\nEXDATE:20900103T090000", "only some of the 24 runs on 2090-01-03"),
        ([f"{BERLIN}RRULE:FREQ=DAILY\nEXDATE:20900103", "0 12 * * *"], "belongs to one RRULE"),
        (f"{BERLIN}RRULE:FREQ=DAILY\nEXDATE:20901303", "EXDATE must be a date or a time, .* not '20901303'"),
        (f"{BERLIN}RRULE:FREQ=DAILY\nRDATE;TZID=Europe/Berlin:20900103T120000", "single dates"),
        (OUTLOOK + OUTLOOK[1:], "has 2 events"),
        (OUTLOOK.replace("RRULE:FREQ=DAILY;COUNT=4\n", ""), "does not repeat"),
        ('DTSTART;TZID="(UTC+01:00) Amsterdam, Berlin":20900102T090000\nRRULE:FREQ=DAILY', "name the largest city"),
    ],
)
def test_unsupported_calendar_text_is_rejected_with_the_cause(text: str | list[str], cause: str) -> None:
    with pytest.raises(InvalidInputError, match=cause):
        Cron(text)


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r\r\n"])
@pytest.mark.parametrize(
    ("before", "line"),
    [
        ("BEGIN:VALARM", "STATUS:CANCELLED"),
        ("END:VEVENT", "status:Cancelled "),
        ("DTEND", 'STATUS;X-BY="a:b":CANCELED'),
        ("BEGIN:VTIMEZONE", "METHOD:CANCEL"),
        ("END:VCALENDAR", "METHOD:CANCEL"),
        ("DTEND", "STATUS:\n CANCELLED"),
    ],
)
def test_cancelled_event_is_refused(before: str, line: str, newline: str) -> None:
    with pytest.raises(InvalidInputError, match="the event is cancelled"):
        Cron(OUTLOOK.replace(before, f"{line}\n{before}").replace("\n", newline))


@pytest.mark.parametrize(
    ("before", "line"),
    [
        ("DTEND", "STATUS:TENTATIVE"),
        ("DTEND", "SUMMARY:Review of\n STATUS:CANCELLED"),
        ("BEGIN:VTIMEZONE", "METHOD:REQUEST"),
        ("END:VCALENDAR", "BEGIN:VTODO\nSTATUS:CANCELLED\nEND:VTODO"),
    ],
)
def test_event_that_is_not_cancelled_runs(before: str, line: str) -> None:
    assert runs(OUTLOOK.replace(before, f"{line}\n{before}")) == ["02 08", "05 08"]
