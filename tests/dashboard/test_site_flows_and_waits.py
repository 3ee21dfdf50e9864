"""What the pages say about flows across queues, and about jobs that wait in the middle."""

from __future__ import annotations

import re

import pytest

from echomq import EchoMQ, current_job, flow, results
from support.apps import burst
from support.pages import Seen, show
from support.resuming_order import waiting_order
from support.servers import wait_until


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, keep_info=True) as mq:
        yield mq


@pytest.fixture
def total(mq):
    return mq.job(name="total")(lambda parts: sum(parts))


@pytest.fixture
def invert(mq, queue):
    return mq.job(name="invert", queue=f"{queue}-other", max_attempts=1)(lambda n: 1 / n)


def tree(mq, job):
    return show(mq, f"job?id={job.id}").text.partition("Flow")[2]


def test_flow_view_shows_finished_children_from_another_queue(mq, total, invert):
    parent = flow(total.s(results()), [invert.s(1), invert.s(0)]).enqueue().job
    burst(mq, concurrency=1)
    assert re.findall("invert (completed|dead)", tree(mq, parent)) == ["completed", "dead"]
    assert "0 attempts" not in show(mq, f"job?id={parent.id}").text


def test_flow_view_of_a_child_spans_queues_and_shows_its_ancestors(mq, total, invert):
    _, middle, leaf = flow(total.s(results()), [flow(total.s(results()), [invert.s(1)])]).enqueue()
    assert "invert pending" in tree(mq, leaf)
    assert tree(mq, middle).count("total awaiting children") == 2


def test_job_can_be_searched_and_opened_by_own_id(mq, invert):
    job = invert.options(own_id="order-17").enqueue(1)
    site = show(mq, "jobs?text=order-17").site
    wait_until(lambda: "Open the job with a matching own id" in Seen(site, "/q/jobs?text=order-17").text)
    assert job.id in Seen(site, "/q/job?id=order-17").text


def test_confirmation_for_resending_jobs_counts_the_parents_that_cannot_be_resent(mq, total, invert):
    flow(total.s(results()), [invert.s(1), invert.s(2)]).enqueue()
    burst(mq)
    burst(mq)
    question = show(mq, "jobs?state=completed").press("Send all again")
    assert "1 job cannot be sent again, because" in question.text
    assert "Sent 2 jobs again in" in question.press("Send 2 jobs again").text


@pytest.mark.parametrize("wait", ["signal", "gather"])
def test_wait_without_a_timeout_shows_no_due_time(mq, wait):
    waiting_order(mq, wait)
    page = show(mq, "jobs?state=scheduled&name=order")
    assert ("it waits for" in page.text, "<time" in page.source.partition("<tbody>")[2]) == (True, False)


def test_time_page_distinguishes_a_sleep_from_a_retry(mq):
    @mq.job(name="nap", backoff=[0])
    def nap() -> None:
        if not failed:
            failed.append(True)
            raise ValueError
        current_job().sleep("lunch", hours=1)

    failed: list[bool] = []
    job = nap.enqueue()
    while "sleeps" not in (job.info().why or ""):
        burst(mq)
    page = show(mq, "time")
    assert ('data-kind="retry"' in page.source, "the end of its sleep" in page.text) == (False, True)
