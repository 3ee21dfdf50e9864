"""Without settings, cancelled and expired jobs are deleted after 30 days, and failed jobs stay with their flows."""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta

import pytest

from echomq import Discard, EchoMQ, State, chain, flow
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin
from echomq.protocol.views import queue_view
from support.apps import burst

DAY_MS = 86_400_000
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


def age(mq, days):
    """Move every time that the retention reads into the past."""
    execute, by = mq.connection().execute, -int(days * DAY_MS)
    for k in map(keys, mq.queues):
        for job_id in execute("ZRANGE", k.dead, 0, -1):
            execute("HINCRBY", k.job(job_id.decode()), "died_ms", by)
        for job_id in execute("ZRANGE", k.withdrawn, 0, -1):
            execute("ZINCRBY", k.withdrawn, by, job_id)
        if execute("EXISTS", k.withdrawn_scan):
            execute("HINCRBY", k.withdrawn_scan, "since_ms", by)


def kept_after(mq, days, *jobs):
    age(mq, days)
    burst(mq)
    return [job.state() is not State.ABSENT for job in jobs]


def cancelled(function):
    job = function.after(hours=1).enqueue()
    job.cancel()
    return job


def as_earlier_releases_leave_it(mq, queue):
    mq.connection().execute("DEL", keys(queue).withdrawn)


@pytest.fixture
def fail(mq):
    @mq.job(name="fail")
    def fail() -> None:
        raise Discard("no")

    return fail


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_cancelled_and_expired_jobs_go_after_30_days_and_failed_ones_stay(mq, queue, fail, by_earlier_release):
    failed, expired = fail.enqueue(), fail.options(expires=1).at(LONG_AGO).enqueue()
    burst(mq)
    jobs = failed, expired, cancelled(fail)
    age(mq, 10)
    later = cancelled(fail)
    if by_earlier_release:
        as_earlier_releases_leave_it(mq, queue)
    assert kept_after(mq, 19.9, *jobs, later) == [True, True, True, True]
    assert kept_after(mq, 0.2, *jobs, later) == [True, False, False, True]
    assert kept_after(mq, 400, *jobs, later) == [True, False, False, False]
    assert mq.connection().execute("EXISTS", keys(queue).withdrawn, keys(queue).meta) == 0


def test_nothing_goes_within_30_days_of_the_first_workers_start(mq, fail):
    job = cancelled(fail)
    assert [kept_after(mq, days, job) for days in (400, 29.9, 0.2)] == [[True], [True], [False]]


def test_the_30_days_begin_in_every_queue_even_if_it_has_no_jobs(server, queue):
    with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-{number}" for number in range(20)]) as mq:
        remind = mq.job(name="remind")(lambda: None)
        burst(mq)
        jobs = [cancelled(remind.options(queue=name)) for name in mq.queues]
        assert not any(kept_after(mq, 30.1, *jobs))


def test_failed_job_stays_for_30_days_after_its_cancel(mq, fail):
    job = fail.enqueue()
    burst(mq)
    age(mq, 100)
    job.cancel()
    assert [kept_after(mq, days, job) for days in (29.9, 0.2)] == [[True], [False]]


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_retried_job_is_judged_by_its_latest_death(mq, queue, fail, by_earlier_release):
    burst(mq)
    fails, cancelled_again = jobs = cancelled(fail), cancelled(fail)
    age(mq, 20)
    entries = mq.connection().execute("ZRANGE", keys(queue).withdrawn, 0, -1, "WITHSCORES")
    assert [job.retry() for job in jobs] == [True, True]
    assert mq.run(queue_view.queue(queue)).withdrawn == 0
    cancelled_again.cancel()
    burst(mq)
    for job_id, score in entries if by_earlier_release else ():
        mq.connection().execute("ZADD", keys(queue).withdrawn, int(score), job_id)
    assert kept_after(mq, 20, fails, cancelled_again) == [True, True]
    assert kept_after(mq, 11, fails, cancelled_again) == [True, False]


@pytest.mark.parametrize(
    "setting",
    [{"keep_dead_for": math.inf}, {"keep_dead": "none"}, {"keep_dead": 5}, {"keep_dead_for": timedelta(days=500)}],
    ids=str,
)
def test_queues_own_setting_replaces_the_default_until_that_is_set_again(mq, queue, fail, setting):
    burst(mq)
    job = cancelled(fail)
    mq.queue(queue).set(**setting)
    assert (kept_after(mq, 400, job), mq.queue(queue).info().keep_cancelled_for) == ([True], None)
    mq.queue(queue).set(keep_dead="none", keep_dead_for="default")
    assert mq.queue(queue).info().keep_cancelled_for == timedelta(days=30)
    assert [kept_after(mq, days, job) for days in (0, 29.9, 0.2)] == [[True], [True], [False]]


@pytest.fixture(params=["one queue", "two queues", "cluster"])
def steps(request, server, queue):
    """An app, and its failing job for each of three levels of a flow."""
    url = request.getfixturevalue("cluster").url if request.param == "cluster" else server.url
    names = [queue] * 3 if request.param == "one queue" else [queue, f"{queue}-other", f"{queue}-third"]
    with EchoMQ(url, default_queue=queue, queues=names) as mq:
        step = mq.job(name="step", max_attempts=1)(lambda: 1 / 0)
        yield mq, *(step.options(queue=name) for name in names)


def test_flow_that_died_of_a_cancel_goes_whole(steps):
    mq, top, middle, leaf = steps
    burst(mq)
    sent = chain(leaf.after(hours=1).s(), middle.s(), top.s()).enqueue()
    jobs = sent.job, sent.children[0].job, sent.children[0].children[0].job
    jobs[2].cancel()
    burst(mq)
    assert kept_after(mq, 29.9, *jobs) == [True] * 3
    assert kept_after(mq, 0.2, *jobs) == [False] * 3


def test_flow_with_a_failed_job_stays_until_that_is_gone(steps):
    mq, top, middle, leaf = steps
    sent = flow(top.s(), [flow(middle.s(), [leaf.after(hours=1).s(), leaf.s()])]).enqueue()
    withdrawn, failed = (child.job for child in sent.children[0].children)
    others = sent.job, sent.children[0].job, withdrawn
    withdrawn.cancel()
    burst(mq)
    assert kept_after(mq, 400, failed, *others) == [True] * 4
    failed.remove()
    assert kept_after(mq, 1.1, *others) == [False] * 3


def test_cancelled_child_stays_while_its_parent_may_still_run(mq, queue, fail):
    burst(mq)
    sent = flow(fail.s(), [fail.after(hours=1).s()]).enqueue()
    sent.children[0].job.cancel()
    mq.run(admin.reprocess_job(queue, sent.job.id))
    assert kept_after(mq, 31, sent.job, sent.children[0].job) == [True, True]


def test_expired_job_stays_while_its_callback_is_owed(mq, queue, fail):
    burst(mq)
    job = cancelled(fail)
    age(mq, 31)
    mq.connection().execute("RPUSH", keys(queue).owed, f"{job.id}\x000\x000\x000\x001\x000\x00")
    assert mq.run(admin.retention_step(queue, after="", budget=10, spares_owed=True))[::3] == (0, True, [])
    mq.connection().execute("DEL", keys(queue).owed)
    assert mq.run(admin.retention_step(queue, after="", budget=10, spares_owed=True)).purged == 1


def test_failed_jobs_are_read_only_once(mq, queue, fail):
    mq.enqueue_many([fail.s()] * 70)
    burst(mq)
    job = cancelled(fail)
    as_earlier_releases_leave_it(mq, queue)
    assert kept_after(mq, 31, job) == [False]
    age(mq, 400)
    assert mq.run(admin.retention_step(queue, after="", budget=10)).examined == 0


def test_only_jobs_that_stay_count_as_a_pile(mq, queue, fail, monkeypatch):
    monkeypatch.setattr(queue_view, "MANY_DEAD", 2)
    fail.enqueue(), cancelled(fail), cancelled(fail)
    burst(mq)
    assert mq.queue(queue).info().dead_warning is None
    mq.queue(queue).set(keep_dead_for=math.inf)
    assert mq.queue(queue).info().dead_warning.startswith("3 dead jobs")
