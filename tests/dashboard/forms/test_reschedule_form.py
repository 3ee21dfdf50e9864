"""Moving a job from its page."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from echomq import EchoMQ
from support.pages import show
from support.waiting_shop import orders


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, tz="Asia/Tokyo") as mq:
        yield mq


def test_job_is_moved_to_a_time_in_the_readers_zone_or_by_a_span(mq):
    job = mq.job(name="remind")(lambda: None).after(hours=1).enqueue()
    form = show(mq, f"job?id={job.id}").press("Reschedule")
    wrong = form.press("Reschedule", when=["<i>soon</i>"])
    assert (wrong.status, "New time '<i>soon</i>' is not" in wrong.text, "i" in wrong.names) == (400, True, False)
    assert "--tz" not in wrong.text
    assert "Rescheduled the job" in wrong.press("Reschedule", when=["2040-01-04 1:00"], tz=["Europe/Berlin"]).text
    assert job.info().due == datetime(2040, 1, 4, tzinfo=UTC)
    form.press("Reschedule", when=["in 1d 24h"])
    assert abs(job.info().due - datetime.now(UTC) - timedelta(days=2)) < timedelta(hours=1)
    job.cancel()
    assert f"the job {job.id} of {job.queue} is not delayed" in form.press("Reschedule", when=["2h"]).text


def test_job_in_a_wait_has_no_button(mq):
    for job in orders(mq, "signal", "sleep"):
        assert "Reschedule" not in show(mq, f"job?id={job.id}").text
