"""A schedule's page shows how far its backfill is, and lists of jobs show each run's slot."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from echomq import EchoMQ, Snooze, current_job
from echomq.cli import program
from echomq.dashboard import backfill_progress
from support.apps import burst
from support.pages import show

PAGE = "schedule-info?name=sales"


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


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
    assert "runs left" not in show(mq, PAGE).text
    jobs = schedule.backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, 31, tzinfo=UTC))
    burst(mq)
    report.enqueue("not of the backfill")
    return jobs


@pytest.mark.table
@pytest.mark.parametrize("options", [{}, {"lane": "acme", "lane_limit": 1}], ids=["own lane", "shared lane"])
def test_schedule_page_counts_remaining_runs_and_links_to_failed_ones(mq, options):
    jobs, page = backfilled(mq, **options), show(mq, PAGE)
    for said in ("23 runs left, 0 running", "2 failed", "2025-03-07 06:00", "2025-03-03 06:00", "OSError: <b>busy"):
        assert said in page.text
    assert (jobs[4].id in page.source, "<b>busy" in page.source, "At least" in page.text) == (True, False, False)
    mq.inspect.jobs().remove()
    assert "runs left" not in show(mq, PAGE).text


def test_progress_is_shown_as_a_lower_bound_when_the_scan_is_incomplete(mq, monkeypatch):
    monkeypatch.setattr(backfill_progress, "_MAX_SCANNED", 1)
    backfilled(mq)
    assert "At least 23 runs left" in show(mq, PAGE).text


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
