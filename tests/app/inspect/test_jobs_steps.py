"""What `info()` and lists say of a job that resumes."""

from __future__ import annotations

import re

import pytest

from echomq import EchoMQ, current_job
from support.apps import burst
from support.resuming_order import ENTRIES, REVIEW, waiting_order


@pytest.mark.table
@pytest.mark.parametrize(
    ("wait", "why", "has_due"),
    [
        ("sleep", r"it sleeps \(delivery\) until 2.*, in [23]d.*", True),
        ("timeout", r"it waits for signal <i>review</i> until 2.*, in .*", True),
        ("signal", r"it waits for signal <i>review</i>", False),
        ("gather", r"it waits for the children of ship", False),
    ],
)
def test_why_field_describes_the_sleep_signal_or_gather_being_awaited(
    mq: EchoMQ, wait: str, why: str, has_due: bool
) -> None:
    job = waiting_order(mq, wait)
    (listed,) = mq.inspect.jobs(name="order")
    for info in (job.info(), listed):
        assert re.fullmatch(why, info.why.partition("; ")[0])
        assert (info.state, info.due is not None) == ("scheduled", has_due)
    assert listed.steps is None


def test_steps_are_listed_oldest_first_and_outlast_the_job_with_keep_info(mq: EchoMQ) -> None:
    job = waiting_order(mq)
    steps = job.info().steps
    assert sorted((each.kind, each.name) for each in steps) == sorted(ENTRIES)
    assert [each.at for each in steps] == sorted(each.at for each in steps)
    job.signal(REVIEW, "fine")
    assert "signal" not in job.info().why
    burst(mq)
    assert (job.state(), len(job.info().steps)) == ("completed", len(ENTRIES) + 1)


def test_info_lists_all_steps_when_they_exceed_one_read(mq: EchoMQ) -> None:
    @mq.job(name="pages")
    def pages() -> None:
        for number in range(300):
            current_job().step(f"page:{number}", lambda: "x" * 2_000)
        current_job().sleep("nap", days=1)

    job = pages.enqueue()
    burst(mq)
    assert {each.name for each in job.info().steps} == {f"page:{number}" for number in range(300)}


def test_queue_has_no_next_run_when_jobs_wait_without_a_timeout(mq: EchoMQ, queue: str) -> None:
    waiting_order(mq, "signal")
    info = mq.queue(queue).info()
    assert (info.why, info.next_run) == ("no worker is alive; its scheduled jobs wait without a time limit", None)
