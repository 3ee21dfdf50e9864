"""A thousand random schedules in odd zones, against a count that shares no code with them.

A line is made up together with what it means, so nothing parses it here. An RRULE is walked from its start by dateutil.
What a zone's clock reads is found by looking at it every quarter of an hour. `ECHOMQ_TEST_SEED` draws other schedules.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import pairwise, product
from random import Random
from typing import Any

import pytest
from dateutil.rrule import rrulestr

from echomq import InvalidInputError
from echomq.app.schedules.preview import read_calendars
from echomq.app.schedules.schedule_options import cron_timing
from echomq.timetables.time_zones import zone
from echomq.timetables.timetable import Timetable, describe

ZONES = [
    *("UTC", "Europe/Berlin", "Europe/Dublin", "Europe/Chisinau", "America/New_York", "America/Santiago"),
    *("America/Havana", "America/Nuuk", "America/St_Johns", "Atlantic/Azores", "Africa/Casablanca", "Africa/Cairo"),
    *("Asia/Beirut", "Asia/Gaza", "Asia/Kathmandu", "Asia/Pyongyang", "Australia/Lord_Howe", "Pacific/Chatham"),
    *("Pacific/Apia", "Antarctica/Troll"),
]
ODD_YEARS = {"Pacific/Apia": 2011, "Asia/Pyongyang": 2018}  # they left out a whole day, and 23:30 to 24:00
SCHEDULES_PER_ZONE = 50
DAY, QUARTER = timedelta(days=1), timedelta(minutes=15)
WEEKDAYS = ["sunday", "mon", "Tues", "WED", "thursday", "fri", "sat"]
MONTHS = ["jan", "february", "mar", "apr", "may", "june", "jul", "aug", "sept", "oct", "nov", "dec"]


class ObservedClock:
    """When the clock read each quarter of an hour of some 400 days, or jumped over it."""

    def __init__(self, zone: tzinfo, year: int) -> None:
        self.zone = zone
        self.begin = int(datetime(year, 2, 1, tzinfo=UTC).timestamp())
        self.end = self.begin + 400 * 86_400
        self.read: dict[datetime, list[int]] = {}
        self.jumped: dict[datetime, int] = {}
        self.changes: list[int] = []
        expected = None
        for at in range(self.begin - 4 * 86_400, self.end + 4 * 86_400, 900):
            wall = self.wall(at)
            self.read.setdefault(wall, []).append(at)
            if expected and expected != wall:
                self.changes += [at] if self.begin < at < self.end else []
                self.jumped |= {expected + n * QUARTER: at for n in range((wall - expected) // QUARTER)}
            expected = wall + QUARTER

    def wall(self, at: int) -> datetime:
        local = datetime.fromtimestamp(at, self.zone)
        return datetime.combine(local, local.time())

    def instants(self, walls: Iterable[datetime], wild: bool) -> set[int]:
        found = set()
        for wall in walls:
            into = wall.minute % 15 * 60 + wall.second
            quarter = wall - timedelta(0, into)
            real = [at + into for at in self.read.get(quarter, ())]
            found.update(real if wild else real[:1] or [self.jumped[quarter]])
        return found


def field(rng: Random, low: int, high: int, names: list[str] | None = None) -> tuple[str, list[int]]:
    values = list(range(low, high + 1))
    words = names if names and rng.random() < 0.5 else values
    one, other = rng.sample(range(len(values)), 2)
    step = rng.randint(2, len(values) // 2)
    around = (values * 2)[one : other + 1 + len(values) * (other < one)]
    return rng.choice(
        [
            (f"*/{step}", values[::step]),
            (f"{words[one]},{words[other]}", [values[one], values[other]]),
            (f"{words[one]}-{words[other]}", around),
            (f"{words[one]}-{words[other]}/{step}", around[::step]),
            (f"{values[one]:02}/{step}", values[one::step]),
        ]
    )


def nearest_workday(day: date) -> date:
    near = (day + n * DAY for n in (0, -1, 1, -2, 2))
    return next(each for each in near if each.month == day.month and each.weekday() < 5)


def days_of_line(rng: Random) -> tuple[str, Callable[[date], bool]]:
    (day_text, days), (weekday_text, weekdays) = field(rng, 1, 31), field(rng, 0, 6, WEEKDAYS)
    month_text, months = rng.choice([field(rng, 1, 12, MONTHS), ("*", range(1, 13))])
    n, weekday, nth = rng.choice([1, 3, 15, 27]), rng.randint(1, 7), rng.randint(1, 5)
    day_text, by_day = rng.choice(
        [
            ("*", lambda d: True),
            ("*", lambda d: True),
            (day_text, lambda d: d.day in days),
            (f"L,{n}", lambda d: (d + DAY).day == 1 or d.day == n),
            (f"L-{n}", lambda d: (d + (n + 1) * DAY).day == 1),
            (f"{n}W", lambda d: d == nearest_workday(d.replace(day=n))),
            ("LW", lambda d: d.weekday() < 5 and (d + (3 if d.weekday() == 4 else 1) * DAY).month != d.month),
        ]
    )
    weekday_text, by_weekday = rng.choice(
        [
            ("*", lambda d: True),
            ("?", lambda d: True),
            (weekday_text, lambda d: d.isoweekday() % 7 in weekdays),
            (f"{weekday}#{nth}", lambda d: d.isoweekday() == weekday and 7 * nth - 7 < d.day <= 7 * nth),
            (f"{WEEKDAYS[weekday % 7][:3]}L", lambda d: d.isoweekday() == weekday and (d + 7 * DAY).month != d.month),
        ]
    )
    join = all if day_text[0] == "*" or weekday_text[0] in "*?" else any
    return f"{day_text} {month_text} {weekday_text}", lambda d: d.month in months and join((by_day(d), by_weekday(d)))


@dataclass
class Drawn:
    """A line, and the instants at which it runs."""

    line: str
    instants: set[int]


def cron_line(rng: Random, clock: ObservedClock, days: list[date], dense: bool) -> Drawn:
    second_text, seconds = rng.choice([("", [0]), ("", [0]), ("0", [0]), ("59", [59]), ("*/30", [0, 30])])
    minute, hour = rng.choice([0, 15, 30, 45, 59]), rng.choice([0, 1, 2, 3, 23])
    minute_text, minutes = field(rng, 0, 59) if dense and rng.random() < 0.5 else (minute, [minute])
    hour_text, hours = hour, [hour]
    if dense:
        hour_text, hours = rng.choice([field(rng, 0, 23), ("*", range(24)), ("23-3", [23, 0, 1, 2, 3])])
    elif rng.random() < 0.2:
        minute_text, minutes = "*/60", [0]
    day_text, named = ("* * *", bool) if dense and rng.random() < 0.8 else days_of_line(rng)
    times = [time(*each) for each in product(hours, minutes, seconds)]
    walls = (datetime.combine(day, each) for day in days if named(day) for each in times)
    wild = "*" in f"{minute_text}{hour_text}"
    return Drawn(f"{second_text} {minute_text} {hour_text} {day_text}", clock.instants(walls, wild))


SHORT_RULES = [
    *("HOURLY", "HOURLY;BYMINUTE=10,40,50;BYSETPOS=1,-1", "HOURLY;BYDAY=FR,SA,SU", "MINUTELY;BYHOUR=0,2"),
    *("MINUTELY;INTERVAL=47;BYSECOND=5,6", "SECONDLY;INTERVAL=1234", "DAILY;BYHOUR=0,1,2,3,23;BYMINUTE=0,30"),
]
LONG_RULES = [
    *("DAILY", "DAILY;BYDAY=SA,SU;BYMONTH=3,4,10", "WEEKLY", "WEEKLY;BYDAY=SU,MO", "WEEKLY;BYDAY=SU,MO;WKST=SU"),
    *("WEEKLY;BYDAY=TU,TH,SU;BYSETPOS=-2", "MONTHLY", "MONTHLY;BYDAY=MO,TU,WE,TH,FR;BYSETPOS=-1", "YEARLY"),
    *("MONTHLY;BYDAY=-1SU,2SU", "MONTHLY;BYMONTHDAY=31,-3", "MONTHLY;BYDAY=SU;BYHOUR=1,2;BYSETPOS=3,-1"),
    *("YEARLY;BYWEEKNO=1,20,-1;BYDAY=MO,SU", "YEARLY;BYYEARDAY=60,-1", "YEARLY;BYDAY=20MO"),
    *("YEARLY;BYMONTH=3,10;BYDAY=-1SU", "YEARLY;BYDAY=FR;BYSETPOS=10,-1"),
]


def rule_line(rng: Random, clock: ObservedClock, days: list[date], dense: bool) -> Drawn:
    rule = "FREQ=" + rng.choice(SHORT_RULES if dense else LONG_RULES)
    wild = rule.startswith(("FREQ=HOURLY", "FREQ=MINUTELY", "FREQ=SECONDLY"))
    if "INTERVAL" not in rule:
        rule += f";INTERVAL={rng.choice([1, 1, 2, 3, 5])}"
    start_day = days[0] - rng.randint(*((-1, 2) if dense else (-30, 1_000))) * DAY
    start = datetime.combine(start_day, time(rng.randrange(4), rng.choice([0, 30]), rng.choice([0, 7])))
    if not dense:
        rule += rng.choice(["", "", f";COUNT={rng.randint(1, 150)}", f";UNTIL={rng.choice(days):%Y%m%d}T120000"])
    first, last = datetime.combine(days[0], time.min), datetime.combine(days[-1], time.max)
    walls = rrulestr(rule, dtstart=start).between(first, last, inc=True)
    return Drawn(f"DTSTART:{start:%Y%m%dT%H%M%S}\nRRULE:{rule}", clock.instants(walls, wild))


def exclusion(rng: Random, days: list[date]) -> tuple[Any, Callable[[datetime], bool]]:
    first, last = sorted(rng.choices(days, k=2))
    (hour_text, hours), (day_text, named) = field(rng, 0, 23), days_of_line(rng)
    while all(named(date(2027, 1, n)) for n in range(1, 32)):  # it would often leave no slot at all
        day_text, named = days_of_line(rng)
    return rng.choice(
        [
            ({first, last}, lambda wall: wall.date() in (first, last)),
            ((first, last), lambda wall: first <= wall.date() <= last),
            (lambda day: day.toordinal() % 11 < 3, lambda wall: wall.toordinal() % 11 < 3),
            (f"* {hour_text} * * mon,fri-sun", lambda wall: wall.hour in hours and wall.weekday() in (0, 4, 5, 6)),
            (f"*/2 * {day_text}", lambda wall: wall.minute % 2 == 0 and named(wall.date())),
            ("0 0-30 2 * 2-11 *", lambda w: (w.hour, w.second) == (2, 0) and w.minute <= 30 and 1 < w.month < 12),
        ]
    )


def compare_one(rng: Random, clock: ObservedClock) -> bool:
    """Compare a schedule over all the clock's days, or a dense one around a change. Return whether it had slots."""
    begin, end = clock.begin, clock.end
    if dense := rng.random() < 0.5:
        change = rng.choice(clock.changes or [begin])
        begin, end = change - 5 * 3_600, change + 5 * 3_600
    days = [date.fromordinal(n) for n in range(clock.wall(begin).toordinal() - 1, clock.wall(end).toordinal() + 1)]
    drawn = [
        rng.choice([cron_line, cron_line, rule_line])(rng, clock, days, dense) for _ in range(rng.choice([1, 1, 2]))
    ]
    excluded = [exclusion(rng, days) for _ in range(rng.choice([0, 0, 0, 1, 2]))]
    named = {at for each in drawn for at in each.instants if begin < at < end}
    expected = sorted(at * 1_000 for at in named if not any(is_out(clock.wall(at)) for _, is_out in excluded))
    lines = [each.line for each in drawn]
    try:
        # Unlike `Cron`, this accepts a line with a day and a weekday, which a stored schedule may have.
        timing = cron_timing(lines, {"tz": clock.zone, "exclude": [given for given, _ in excluded]})
    except InvalidInputError as error:
        if ("removes every scheduled time" in str(error) and not expected) or (
            "would never run" in str(error) and not all(each.instants for each in drawn)
        ):
            return False
        raise
    definition = read_calendars(timing, begin * 1_000).definition
    table = Timetable.of(definition)
    found = [begin * 1_000]
    while (slot := table.after(found[-1])) is not None and slot < end * 1_000:
        found.append(slot)
    assert found[1:] == expected, (lines, table)
    for before, slot in rng.sample(list(pairwise(found)), min(len(expected), 5)):
        between = rng.randrange(before + 1, slot)
        assert (table.after(between), table.is_slot(between), table.is_slot(slot)) == (slot, False, True), table
        if before in expected:
            assert {table.before(each) for each in (before + 1, between, slot)} == {before}, table
    assert "*" not in describe(definition)
    return bool(expected)


@pytest.mark.slow
@pytest.mark.parametrize("name", ZONES)
def test_random_schedules_match_a_brute_force_enumeration(name: str) -> None:
    rng = Random(name + os.environ.get("ECHOMQ_TEST_SEED", ""))
    clock = ObservedClock(zone(name), ODD_YEARS.get(name) or rng.randint(2024, 2039))
    compared = 0
    while compared < SCHEDULES_PER_ZONE:
        compared += compare_one(rng, clock)


@pytest.mark.parametrize("exclude", [None, "* * * * 0,6", "* 0-21 * * *"])
def test_before_method_returns_the_previous_run_for_any_period(exclude: str | None) -> None:
    rng = Random(f"{exclude}{os.environ.get('ECHOMQ_TEST_SEED', '')}")
    for _ in range(30):
        every_ms, at_ms = rng.randint(1, 2 ** rng.randint(8, 30)) + 60_000, rng.randrange(10**12, 2 * 10**12)
        table = Timetable("", rng.choice(ZONES), exclude or "", every_ms, rng.randrange(2 * 10**12))
        slot_ms = table.after(at_ms)
        for _ in range(10):
            assert slot_ms is not None
            following_ms = table.after(slot_ms)
            assert following_ms is not None
            asked = (slot_ms + 1, rng.randint(slot_ms + 1, following_ms), following_ms)
            assert {table.before(each) for each in asked} == {slot_ms}, table
            slot_ms = following_ms
