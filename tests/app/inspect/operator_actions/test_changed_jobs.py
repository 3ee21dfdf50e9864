"""An action on the jobs of a search, when those change between the search and the action."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, Snooze, State, current_job, jobs
from echomq.app.inspect.operator_actions import actions
from echomq.protocol.keys import keys
from support.apps import burst
from support.outage_scenes import Orders


@pytest.fixture
def after_the_search(monkeypatch):
    """Register a function to call between the next action's search and its changes."""
    targets = actions.targets

    def register(meanwhile):
        def delayed(*args):
            found = yield from targets(*args)
            meanwhile()
            return found

        monkeypatch.setattr(actions, "targets", delayed)

    return register


def check_that_promote_keeps_a_newer_wait(mq, after_the_search, state):
    orders = Orders(mq)
    recovers, fails_again, rests = orders.retrying("recovers", "fails again", "rests")
    after_the_search(lambda: (orders.recover(recovers), orders.run(fails_again)))
    assert mq.inspect.jobs(state=state).promote() == 2
    burst(mq)
    assert (orders.timed_out, fails_again.info().failures, rests.info().failures) == ([], 3, 2)


@pytest.mark.parametrize("state", ["retrying", "scheduled"])
def test_promote_keeps_a_newer_wait_but_moves_a_job_that_has_only_failed_again(mq, after_the_search, state):
    check_that_promote_keeps_a_newer_wait(mq, after_the_search, state)


@pytest.mark.slow
def test_promote_on_a_cluster_keeps_a_newer_wait(cluster, queue, after_the_search):
    with EchoMQ(cluster.url, default_queue=queue) as mq:
        check_that_promote_keeps_a_newer_wait(mq, after_the_search, "scheduled")


def test_promote_ends_the_wait_that_its_search_found(mq):
    orders = Orders(mq)
    orders.recover(*orders.retrying("waits"))
    assert mq.inspect.jobs(waits_for="signal").promote() == 1
    burst(mq)
    assert orders.timed_out == ["waits"]


def test_cancelling_retrying_jobs_spares_one_that_has_recovered_and_already_left_its_wait(mq, after_the_search):
    down = [True]

    @mq.job(name="naps", backoff=3_600)
    async def naps() -> None:
        if down:
            raise OSError
        await current_job().asleep("nap", hours=1)
        raise Snooze(3_600)

    def recover_and_wake():
        down.clear()
        for _ in range(2):
            job.promote()
            burst(mq)

    job = naps.enqueue()
    burst(mq)
    after_the_search(recover_and_wake)
    assert (mq.inspect.jobs(state="retrying").cancel(), job.state()) == (0, State.SCHEDULED)


def test_cancelling_retrying_jobs_spares_a_wait_that_another_client_began(mq, after_the_search, server, queue):
    orders = Orders(mq)
    (job,) = orders.retrying("recovers")
    with server.client() as client:  # other clients do not write the field `recovered`
        after_the_search(lambda: (orders.recover(job), client.execute("HDEL", keys(queue).job(job.id), "recovered")))
        assert mq.inspect.jobs(state="retrying").cancel() == 0


def test_removing_retrying_jobs_spares_those_that_have_died_also_if_they_were_retried_since(mq, after_the_search):
    dies, revived, stays = Orders(mq).retrying("dies", "revived", "stays")
    after_the_search(lambda: (dies.cancel(), revived.cancel(), revived.retry()))
    assert mq.inspect.jobs(state="retrying").remove() == 1
    assert [job.state() for job in (dies, revived, stays)] == [State.DEAD, State.PENDING, State.ABSENT]


def test_cancelling_retrying_jobs_reaches_one_that_is_running(mq, after_the_search, queue):
    (job,) = Orders(mq).retrying("runs")
    after_the_search(lambda: (job.promote(), mq.run(jobs.promote(queue)), mq.run(jobs.claim(queue))))
    assert (mq.inspect.jobs(state="retrying").cancel(), job.state()) == (1, State.ACTIVE)
