"""`expires` counts from when a job is let go, an expired job spends no rate, and a retry by hand runs."""

from __future__ import annotations

import pytest

from echomq import Dedup, EchoMQ, State, admin, jobs
from support.apps import burst, envelope
from support.servers import Server, wait_until


def pass_ms(server: Server, span_ms: int) -> int:
    with server.client() as client:
        then_ms = client.now_ms() + span_ms
        wait_until(lambda: client.now_ms() > then_ms)
    return then_ms


@pytest.mark.parametrize("sends", [1, 2])
def test_dedup_follower_does_not_expire_while_the_previous_job_runs(
    mq: EchoMQ, server: Server, queue: str, sends: int
) -> None:
    index = mq.job(name="index")(lambda: None).options(dedup=Dedup("k", replace=True))
    index.enqueue()
    running = mq.run(jobs.claim(queue))
    followers = []
    for _ in range(sends):
        followers.append(index.options(expires=0.005).enqueue())
        ended_ms = pass_ms(server, 20)
    assert followers[0].id == followers[-1].id
    mq.run(jobs.complete(queue, running.id, running.attempts))
    assert envelope(mq, followers[0])["expires_ms"] > ended_ms


@pytest.mark.slow
def test_schedule_run_does_not_expire_while_waiting_for_the_previous_run(
    mq: EchoMQ, server: Server, queue: str
) -> None:
    backup = mq.job(name="backup", lane="held")(lambda: None)
    mq.lane("held").pause()
    schedule = backup.options(expires=0.001).every(hours=1, name="backup", overlap="wait", first_in=1)
    schedule.register()
    extra = schedule.run_now()
    wait_until(lambda: burst(mq) or schedule.info().waits_for)
    ended_ms = pass_ms(server, 20)
    assert extra.remove()
    wait_until(lambda: burst(mq) or mq.inspect.jobs(queue).count())
    (occurrence,) = mq.inspect.jobs(queue)
    assert envelope(mq, mq.handle(occurrence.id, queue=queue))["expires_ms"] > ended_ms


@pytest.mark.parametrize("whose", ["lane", "queue"])
def test_expired_job_does_not_count_against_the_rate_limit(mq: EchoMQ, server: Server, queue: str, whose: str) -> None:
    push = mq.job(name="push", **({"lane": "api", "lane_rate": "1/1h"} if whose == "lane" else {}))(lambda: None)
    if whose == "queue":
        mq.run(admin.set_rate(queue, 1, period_ms=3_600_000))
    stale = mq.enqueue_many([push.options(expires=0.001).s()] * 3)
    fresh = mq.enqueue_many([push.options(expires=3_600).s()] * 2)
    pass_ms(server, 5)
    while claimed := mq.run(jobs.claim_many(queue, 2)).jobs:
        mq.run(jobs.complete_many(queue, claimed))
    assert [job.state() for job in (*stale, *fresh)] == [State.ABSENT] * 4 + [State.PENDING]


def test_manual_retry_runs_an_expired_job(mq: EchoMQ, server: Server) -> None:
    job = mq.job(name="charge", expires=0.001)(lambda: "charged").enqueue()
    pass_ms(server, 5)
    burst(mq)
    assert job.info().error.startswith("expired")
    assert job.retry()
    burst(mq)
    assert job.get(10) == "charged"
