"""A schedule is backfilled from its page."""

from __future__ import annotations

import logging
from datetime import datetime, timedelta

import pytest

from echomq import EchoMQ, current_job
from echomq.dashboard.site import Site
from support.apps import burst
from support.pages import Seen, show

MARCH = {"from": ["2025-03-01"], "to": ["2025-03-04"], "tz": ["Asia/Tokyo"]}


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


@pytest.fixture
def slots(mq):
    """The slots that have run, of a schedule at midnight in Tokyo."""
    ran = []
    job = mq.job(name="report")(lambda: ran.append(current_job().slot))
    job.cron("@daily", name="sales", tz="Asia/Tokyo", paused=True).register()
    return ran


def form(mq):
    return show(mq, "schedule-info?name=sales").press("Backfill")


def test_backfill_form_confirms_the_count_then_sends_and_logs_the_jobs(mq, slots, caplog):
    assert "Times are in UTC" in form(mq).text
    asked = form(mq).press("Preview", **MARCH, at_once=["2"])
    assert ("Send 3 jobs for sales?" in asked.text, "backfill:sales" in asked.text) == (True, True)
    assert not list(mq.inspect.jobs())
    with caplog.at_level(logging.INFO, "echomq.dashboard"):
        done = asked.press("Send 3 jobs")
    assert done.message == f"Sent 3 jobs for past times of the schedule sales of {mq.default_queue}."
    assert "Schedule sales" in done.text
    logged = ("'ada' ran the action backfill-schedule", "from='2025-02-28T15", "3 changed")
    assert all(each in caplog.text for each in logged)
    assert [each.limit for each in mq.inspect.lanes(mq.default_queue)] == [2]
    assert "3 times already had a job" in asked.press("Send 3 jobs").message
    burst(mq)
    assert sorted(slots) == [datetime.fromisoformat("2025-03-01T00:00+09:00") + timedelta(n) for n in range(3)]


@pytest.mark.usefixtures("slots")
def test_empty_end_means_now_and_going_back_from_the_preview_keeps_the_range(mq):
    preview = form(mq).press("Preview", **{"from": ["2d"], "at_once": ["3"]})
    assert preview.buttons == ["Send 2 jobs"]
    again = preview.press("Go back")
    assert again.fields == {"from": ["2d"], "to": [""], "at_once": ["3"]}
    assert again.press("Preview", **{"from": ["1d"]}).buttons == ["Send 1 job"]
    assert not list(mq.inspect.jobs())


@pytest.mark.table
@pytest.mark.usefixtures("slots")
@pytest.mark.parametrize(
    ("typed", "cause"),
    [
        ({"from": ["<b>soon"]}, "is not a time"),
        ({"from": [""]}, "From '' is not a time"),
        ({"to": ["2025-02-01"]}, "the end must be after the start"),
        ({"from": ["1990-01-01"]}, "more than 10,000 scheduled times"),
        ({"from": ["2025-03-03 9:00"]}, "no past scheduled times"),
        ({"at_once": ["0"]}, "Jobs at once must be a whole number of 1 or more"),
        ({"at_once": ["few"]}, "whole number"),
    ],
)
def test_invalid_input_redisplays_the_form_with_its_values(mq, typed, cause):
    page = form(mq).press("Preview", **MARCH | typed)
    assert (page.status, cause in page.text, "<b>soon" in page.source) == (400, True, False)
    assert 'value="2025-03-0' in page.source
    assert not list(mq.inspect.jobs())


@pytest.mark.usefixtures("slots")
def test_backfill_is_unavailable_to_read_only_users_and_for_schedules_with_after_end_set(mq, queue):
    assert "Backfill" not in Seen(Site(mq), "/q/schedule-info?name=sales", may_write=False).text
    for path in ("ask", "act"):
        url = f"/q/{path}?do=backfill-schedule&queue={queue}&name=sales"
        assert Seen(Site(mq), url, MARCH | {"sure": ["1"]}, may_write=False).status == 403
    assert "is not registered" in Seen(Site(mq), url.replace("sales", "gone"), MARCH).text
    assert not list(mq.inspect.jobs())
    mq.jobs["report"].every(hours=1, name="sales", after_end=True).register()
    assert "Backfill" not in show(mq, "schedule-info?name=sales").text
