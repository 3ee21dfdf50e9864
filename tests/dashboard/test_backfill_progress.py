"""A schedule's page shows the outcomes of its backfills, and lists of jobs show each run's slot."""

from __future__ import annotations

import re
from datetime import UTC, datetime

import pytest

from echomq import EchoMQ, Snooze, current_job
from echomq.cli import program
from echomq.protocol.keys import keys
from echomq.protocol.verbs.jobs import claim
from support.apps import burst
from support.pages import show

PAGE = "schedule-info?name=sales"


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def listed(page):
    """Return the day and the state in each row of the backfill's table."""
    table = page.source.partition("Backfilled times")[2].partition("</table>")[0]
    return re.findall(r'>2025-03-(\d\d) .*?<span class="is (\w+)', table)


def backfilled(mq, text="", **options):
    """Of 30 days, the 3rd and 5th fail, the 7th snoozes, and the 8th pauses the lane."""

    @mq.job(name="report", max_attempts=1, **options)
    def report(text: str) -> None:
        day = current_job().slot.day
        if day in (3, 5, 7):
            raise Snooze(hours=1) if day == 7 else OSError("<b>busy")
        if day == 8:
            current_job().pause_lane(3_600)

    schedule = report.cron("0 6 * * *", name="sales", paused=True)
    schedule.register(text)
    assert "Backfilled times" not in show(mq, PAGE).text
    jobs = schedule.backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, 31, tzinfo=UTC))
    burst(mq)
    report.enqueue("not of the backfill")
    return jobs


@pytest.mark.table
@pytest.mark.parametrize("options", [{}, {"lane": "acme", "lane_limit": 1}], ids=["own lane", "shared lane"])
def test_schedule_page_counts_remaining_runs_and_links_to_failed_ones(mq, options):
    jobs, page = backfilled(mq, **options), show(mq, PAGE)
    assert "30 times: 5 completed, 2 dead, 23 left, 0 running. Only 20 are listed" in page.text
    assert listed(page)[:4] == [("03", "dead"), ("05", "dead"), ("07", "scheduled"), ("09", "pending")]
    assert (len(listed(page)), "OSError: <b>busy" in page.text, "Show lane" in page.text) == (20, True, True)
    assert (jobs[4].id in page.source, "<b>busy" in page.source) == (True, False)
    mq.inspect.jobs().remove()
    assert "30 times: 5 completed, 25 completed or deleted." in show(mq, PAGE).text


def test_each_time_shows_only_its_latest_outcome(mq):
    outcomes = []
    report = mq.job(name="report", max_attempts=1)(lambda: outcomes.pop())
    schedule = report.cron("0 6 * * *", name="sales", paused=True)
    schedule.register()
    for last_day, succeeding, summary in ((3, 0, "3 dead."), (3, 0, "3 dead."), (2, 2, "2 completed, 1 dead.")):
        outcomes[:] = [None] * succeeding
        schedule.backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, last_day + 1, tzinfo=UTC))
        burst(mq)
        page = show(mq, PAGE)
        assert f"3 times: {summary}" in page.text
    assert listed(page) == [("03", "dead"), ("01", "completed"), ("02", "completed")]
    assert not any(text in page.text for text in ("are listed", "Show lane"))


def test_backfill_succeeds_even_if_it_cannot_be_recorded(mq, queue, caplog):
    schedule = mq.job(name="report")(lambda: None).cron("0 6 * * *", name="sales", paused=True)
    schedule.register()
    mq.connection().execute("SET", keys(queue).backfills("sales"), "not a list")
    assert len(schedule.backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, 3, tzinfo=UTC))) == 2
    assert ("the dashboard will not show it" in caplog.text, show(mq, PAGE).status) == (True, 200)
    mq.connection().execute("DEL", keys(queue).backfills("sales"))


def test_running_and_deleted_runs_are_told_apart_and_the_lane_names_its_backfill(mq, queue):
    schedule = mq.job(name="report")(lambda: None).cron("0 6 * * *", name="sales", paused=True)
    schedule.register()
    *_, last = schedule.backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, 21, tzinfo=UTC))
    mq.run(claim(queue))
    last.remove()
    page = show(mq, PAGE)
    assert "20 times: 1 completed or deleted, 19 left, 1 running.Backfilled times" in page.text
    assert listed(page)[::19] == [("01", "active"), ("20", "gone")]
    assert "limit 1 set by its backfill" in page.press("Show lane").text


@pytest.mark.table
@pytest.mark.parametrize("text", ['a,"slot_ms":1}', "long" * 2_000], ids=["short", "cut in lists"])
def test_job_listings_show_each_runs_scheduled_time(mq, server, text, capsys):
    jobs = backfilled(mq, text)
    assert [job.slot.day for job in mq.inspect.jobs(state="dead")] == [5, 3]
    assert jobs[2].info().slot == datetime(2025, 3, 3, 6, tzinfo=UTC)
    assert [job.slot for job in mq.inspect.jobs(text="not of the")] == [None]
    assert "2025-03-03 06:00" in show(mq, "jobs?state=dead").text
    with pytest.raises(SystemExit):
        program.run(["jobs", "--state", "dead", "--url", server.url])
    assert "2025-03-03 06:00" in capsys.readouterr().out
