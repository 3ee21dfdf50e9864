"""What the pages say of an ordered lane that waits, and of a job outside its hours."""

from __future__ import annotations

import pytest

from echomq import EchoMQ
from support.apps import burst
from support.hours import hours_from_now
from support.pages import show


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def test_ordered_lane_links_to_its_blocking_retry_which_can_be_run_now(mq):
    @mq.job(name="book", lane="acme", lane_ordered=True, backoff=3_600)
    def book():
        raise OSError("the ledger is busy")

    bad, behind = book.enqueue(), book.enqueue()
    burst(mq)
    assert f"waits for the retry of job {bad.id}" in show(mq, f"job?id={behind.id}").text
    assert any(bad.id in url for _, url, _ in show(mq, "lanes").controls)
    page = show(mq, f"job?id={bad.id}")
    assert ("retrying" in page.text, "the ledger is busy" in page.text) == (True, True)
    page.press("Run now")
    burst(mq)
    assert (bad.info().failures, behind.info().attempts) == (2, 0)


def test_button_to_recheck_hours_starts_a_job_whose_hours_changed_in_a_deploy(mq, server, queue):
    job = mq.job(name="text", during=hours_from_now(2, 4))(len).enqueue("ada")
    burst(mq)
    page = show(mq, f"job?id={job.id}")
    assert ("outside its hours" in page.text, "Run now" in page.text) == (True, False)
    page.press("Check its hours again")
    with EchoMQ(server.url, default_queue=queue) as deployed:
        deployed.job(name="text", during=hours_from_now(-1, 1))(len)
        burst(deployed)
    assert job.get() == 3
