"""The state `failed`: dead jobs that are neither cancelled nor expired, whose retry runs no such work either."""

from __future__ import annotations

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
    assert "Skipping 3 failed jobs" in caplog.text
    assert scene.work() == DeadJobs.FAILED


def test_retrying_dead_jobs_still_runs_withdrawn_work(mq):
    scene = DeadJobs(mq)
    assert mq.inspect.jobs(state="dead").retry() == 10
    assert len(scene.work()) == 10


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
    assert [job.id for job in mq.inspect.jobs(state="failed")] == [parent.id]
    assert mq.inspect.jobs(state="failed").retry() == 0


def test_failed_job_whose_child_was_deleted_is_skipped(mq, fail, caplog):
    _, child = flow(fail.s(), [fail.s()]).enqueue()
    child.remove()
    assert mq.inspect.jobs(state="failed").retry() == 0
    assert "Skipping 1 failed job" in caplog.text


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
