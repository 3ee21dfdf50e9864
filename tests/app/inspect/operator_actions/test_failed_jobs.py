"""The state `failed` leaves out cancelled and expired jobs, and a retry by search runs those only if it is asked to."""

from __future__ import annotations

import asyncio

import pytest

from echomq import Discard, EchoMQ, InvalidInputError, State, chain, current_job, flow
from support.apps import burst
from support.outage_scenes import DeadJobs
from support.pages import dead, kill_next


def names(search):
    return tuple(sorted(job.args[0] for job in search))


@pytest.fixture
def fail(mq):
    @mq.job(name="fail", max_attempts=1)
    async def fail(name: str = "") -> None:
        raise Discard("cancelled by the bank")

    return fail


def test_failed_finds_the_dead_jobs_that_are_neither_cancelled_nor_expired(mq):
    DeadJobs(mq)
    assert names(mq.inspect.jobs(state="failed")) == tuple(sorted(DeadJobs.FAILED + DeadJobs.IN_WITHDRAWN_FLOWS))
    assert mq.inspect.jobs(state="failed").remove() == 6
    assert names(mq.inspect.jobs(state="dead")) == DeadJobs.WITHDRAWN


def test_retrying_failed_jobs_skips_flows_with_withdrawn_work_and_logs_how_many(mq, caplog):
    scene = DeadJobs(mq)
    assert mq.inspect.jobs(state="failed").retry() == 3
    assert "Skipping 3 jobs whose retry" in caplog.text
    assert scene.work() == DeadJobs.FAILED


@pytest.mark.parametrize("filters", [{}, {"state": "dead"}, {"text": "send"}])
def test_retry_skips_withdrawn_work_and_logs_how_to_run_it(mq, caplog, filters):
    scene = DeadJobs(mq)
    assert mq.inspect.jobs(**filters).retry() == 3
    assert all(text in caplog.text for text in ("Skipping 7 jobs whose retry", 'error="cancelled"'))
    assert "cannot run again" not in caplog.text
    assert scene.work() == DeadJobs.FAILED


async def test_async_retry_skips_withdrawn_work(mq):
    await asyncio.to_thread(DeadJobs, mq)
    assert await mq.inspect.jobs(state="dead").aretry() == 3


@pytest.mark.parametrize(
    ("error", "ran"),
    [
        ("TimeoutError", DeadJobs.FAILED),
        ("checkout", ("cancelled",)),
        ("expired", ("expired",)),
        ("cancelled", (*DeadJobs.IN_WITHDRAWN_FLOWS, "cancelled", "cancelled parent", "cancelled sibling")),
    ],
)
def test_retry_runs_the_withdrawn_work_that_its_error_filter_selects(mq, error, ran):
    scene = DeadJobs(mq)
    mq.inspect.jobs(error=error).retry()
    assert scene.work() == tuple(sorted(ran))


@pytest.mark.parametrize(
    ("stored", "error", "retried"),
    [
        ("cancelled: refunded, after TimeoutError: no answer", "Timeout", 0),
        ("cancelled: refunded, after TimeoutError: no answer", "after", 0),
        ("cancelled: refunded, after TimeoutError: no answer", "refunded", 1),
        ("cancelled: a timeout, after TimeoutError: no answer", "timeout", 1),
        ("cancelled: outage, after the deploy", "outage, after the deploy", 1),
        ('cancelled: gone\nTraceback (most recent call last):\n  File "a.py", line 1\nKeyError: 7', "KeyError", 0),
        ("expired: at 9:00; before that it failed with TimeoutError: order 7", "Timeout", 0),
        (
            "expired: at 9:00; before that it failed with E: order 7",
            "expired: at *; before that it failed with E: order *",
            1,
        ),
    ],
)
def test_error_filter_that_matches_only_an_earlier_failure_runs_no_withdrawn_job(mq, stored, error, retried):
    dead(mq, stored)
    found = mq.inspect.jobs(error=error)
    assert (found.count(), found.retry()) == (1, retried)


def test_flow_is_skipped_unless_the_error_filter_selects_all_its_cancelled_jobs(mq, fail):
    parent, first, second = flow(fail.s(), [fail.s(), fail.s()]).enqueue()
    first.cancel("outage")
    second.cancel("refunded")
    assert (mq.inspect.jobs(error="outage").retry(), second.state()) == (0, State.DEAD)
    assert (mq.inspect.jobs(error="cancelled").retry(), parent.state()) == (3, State.AWAITING_CHILDREN)


@pytest.mark.parametrize(
    ("state", "error", "retried"), [("dead", "outage", 1), ("dead", "failed", 0), ("failed", "outage", 0)]
)
def test_error_filter_selects_a_cancelled_job_through_the_error_of_its_ancestor(mq, fail, state, error, retried):
    *_, leaf = flow(fail.s("top"), [flow(fail.s("middle"), [fail.s("leaf")])]).enqueue()
    leaf.cancel("outage")
    burst(mq)
    found = mq.inspect.jobs(state=state, text="name=top", error=error)
    assert found.count() == (state == "dead")  # a flow that died of a cancel has not failed
    assert (found.retry(), leaf.state()) == (retried, State.PENDING if retried else State.DEAD)


def test_discarded_and_stalled_jobs_count_as_failed(mq, fail, caplog):
    dead(mq, "stalled")
    dead(mq, "expired_token: log in again")
    fail.enqueue()
    burst(mq)
    assert mq.inspect.jobs(state="failed").retry() == 3
    assert "Skipping" not in caplog.text


def test_failed_job_far_below_a_cancelled_job_in_another_queue_is_skipped(mq, fail, queue):
    far = fail.options(queue=f"{queue}-other")
    chain(fail.s("leaf"), far.s("middle"), fail.s("upper"), far.s("top")).enqueue().job.cancel()
    burst(mq)
    assert mq.inspect.jobs(state="failed", text="leaf").retry() == 0
    assert (mq.inspect.jobs(state="failed").retry(), mq.inspect.jobs(state="dead").count()) == (0, 4)


def test_failed_child_is_skipped_before_its_parent_has_heard_of_its_death(mq, fail, queue):
    far = fail.options(queue=f"{queue}-other")
    parent, cancelled, child = flow(far.s(), [far.s(), fail.s()]).enqueue()
    cancelled.cancel()
    assert kill_next(mq, "boom") == child.id
    assert (mq.inspect.jobs(queue, state="failed").retry(), parent.state()) == (0, State.DEAD)


def test_job_that_died_of_a_cancelled_gathered_child_is_skipped(mq, fail):
    @mq.job(name="gathers")
    async def gathers() -> None:
        await current_job().agather("parts", [fail.after(days=7).s()])

    parent = gathers.enqueue()
    burst(mq)
    assert mq.inspect.jobs(name=fail).cancel() == 1
    burst(mq)
    assert (parent.state(), list(mq.inspect.jobs(state="failed"))) == (State.DEAD, [])
    assert mq.inspect.jobs(state="dead").retry() == 0


def test_failed_job_whose_child_was_deleted_is_skipped(mq, fail, caplog):
    _, child = flow(fail.s(), [fail.s()]).enqueue()
    child.remove()
    assert mq.inspect.jobs(state="failed").retry() == 0
    assert "Skipping 1 job that cannot run again" in caplog.text


@pytest.mark.parametrize("action", ["cancel", "promote", "send_again"])
def test_action_that_does_not_apply_to_dead_jobs_is_refused_for_failed_ones(mq, action):
    with pytest.raises(InvalidInputError, match=r"cannot \w+ failed jobs"):
        getattr(mq.inspect.jobs(state="failed"), action)()


@pytest.mark.slow
def test_retrying_failed_jobs_on_a_cluster_skips_withdrawn_work(cluster, queue):
    with EchoMQ(cluster.url, default_queue=queue) as mq:
        scene = DeadJobs(mq)
        assert mq.inspect.jobs(state="failed").retry() == 3
        assert scene.work() == DeadJobs.FAILED
