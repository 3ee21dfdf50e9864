"""`register()` refuses a line that schedulers read differently, unless the schedule is already stored with it."""

from __future__ import annotations

import pytest

from echomq import InvalidInputError
from echomq.app.schedules.schedule_options import Timing
from support.apps import live_worker
from support.servers import wait_until

EITHER = "0 9 1-7 * mon"


@pytest.fixture
def runs():
    return []


@pytest.fixture
def report(mq, runs):
    @mq.job(name="report")
    def report(user: str) -> None:
        runs.append(user)

    return report


def store(schedule):
    """Register a schedule as 0.12 did, which only warned of such a line."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Timing, "refuse_ambiguous_lines", lambda *_: None)
        return schedule.register("ada")


@pytest.fixture(params=[EITHER, "0 9 ? * 2", "* * * * * */5"])
def line(request):
    return request.param


@pytest.fixture(params=["line", "list", "exclude", "interval"])
def schedule(request, report, line):
    return {
        "line": lambda: report.cron(line, name="ada"),
        "list": lambda: report.cron(["@yearly", line], name="ada"),
        "exclude": lambda: report.cron("@hourly", name="ada", exclude=["2090-01-01", line]),
        "interval": lambda: report.every(hours=1, name="ada", first_in=600, exclude=line),
    }[request.param]()


def test_new_schedule_is_refused_and_not_stored(schedule):
    with pytest.raises(InvalidInputError, match="write"):
        schedule.register("ada")
    assert schedule.info() is None


def test_stored_schedule_can_be_previewed_and_registered_again_with_new_arguments(schedule):
    store(schedule)
    assert schedule.preview(1)
    assert [schedule.register(user).verdict.name for user in ("ada", "bob")] == ["UNCHANGED", "UPDATED"]


def test_stored_line_goes_on_firing(mq, report, runs):
    store(report.cron("* * * 1 * 0-6", name="ada"))
    with live_worker(mq):
        wait_until(lambda: runs)


def test_schedule_keeps_its_stored_line_through_other_changes_but_gets_no_new_one(report):
    store(report.cron(EITHER, name="ada"))
    report.cron(["@daily", EITHER], name="ada", tz="Asia/Tokyo", max_runs=5).register("ada")
    for changed in (
        report.cron("30 9 1-7 * mon", name="ada"),
        report.cron([EITHER, "0 9 13 * fri"], name="ada"),
        report.cron(EITHER, name="ada", exclude="* * 13 * fri"),
        report.cron(EITHER, name="bob"),
    ):
        with pytest.raises(InvalidInputError, match="has a day and a weekday"):
            changed.register("ada")


@pytest.mark.parametrize(
    ("line", "spelling"),
    [(EITHER, ["0 9 1-7 * *", "0 9 * * mon"]), ("0 9 ? * 2", "0 9 ? * tue"), ("* * * 1 1 */5", "0-59 * * 1 1 */5")],
)
def test_spelling_for_the_stored_meaning_has_the_same_times(report, line, spelling):
    assert report.cron(spelling, name="ada").preview(40) == report.cron(line, name="ada").preview(40)


def test_line_of_quartz_is_refused_before_it_can_be_previewed(report):
    with pytest.raises(InvalidInputError, match="Quartz"):
        report.cron("0 0 9 ? * 2", name="ada")
