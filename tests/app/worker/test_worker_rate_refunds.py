"""A job that is put off until its hours, or only forwarded, spends no rate. One that has started does."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, Snooze, Worker, chain, current_job
from echomq.protocol.keys import keys
from echomq.protocol.views import queue_view
from support.apps import burst, live_worker
from support.hours import ALWAYS, hours_from_now
from support.servers import Server, wait_until


def spent(mq: EchoMQ) -> int:
    return mq.run(queue_view.queue(mq.default_queue)).rate_spent


@pytest.mark.parametrize("is_ordered", [False, True])
def test_full_daily_lane_rate_is_available_each_time_the_hours_open(
    mq: EchoMQ, server: Server, is_ordered: bool
) -> None:
    text = mq.job(name="text", lane="sms", lane_rate="5/1d", lane_ordered=is_ordered, during=hours_from_now(2, 9))(len)
    with mq.testing(server.url):
        mq.enqueue_many(text.s("ada") for _ in range(12))
        counts = []
        for hours in (0, 3, 24.1, 24.1):
            mq.clock.advance(hours=hours)
            counts.append(mq.drain_blocking().completed)
    assert counts == [0, 5, 5, 2]


@pytest.mark.parametrize("where", ["server", pytest.param("cluster", marks=pytest.mark.slow)])
@pytest.mark.parametrize("options", [{}, {"lane": "sms", "lane_rate": "2/1h"}], ids=["no lane", "lane"])
def test_jobs_outside_their_hours_use_no_rate_and_block_no_other_job(
    where: str, options: dict, queue: str, request
) -> None:
    with EchoMQ(request.getfixturevalue(where).url, default_queue=queue) as mq:
        mq.queue(queue).set(rate="3/1h")
        text = mq.job(name="text", during=hours_from_now(2, 9), **options)(len)
        mq.enqueue_many(text.s("closed") for _ in range(200))
        with live_worker(mq):
            assert text.options(during=ALWAYS).enqueue("open").get() == 4
        assert spent(mq) == 1


def test_chain_step_or_resumed_job_uses_no_rate_outside_its_hours(mq: EchoMQ, server: Server) -> None:
    @mq.job(name="naps", during=hours_from_now(-1, 1))
    def naps(hours: int) -> None:
        current_job().sleep("nap", hours * 3_600)

    first = mq.job(name="first")(len)
    with mq.testing(server.url):
        mq.queue(mq.default_queue).set(rate="9/1d")
        resumed = naps.enqueue(2)
        mq.drain_blocking(concurrency=1)
        mq.clock.advance(hours=3)
        step = chain(first.s("ada"), naps.s(0)).enqueue().job
        mq.drain_blocking(concurrency=1)
        assert ([job.info().why.startswith("it is outside") for job in (resumed, step)], spent(mq)) == ([True] * 2, 2)


def test_snoozed_and_unknown_jobs_count_against_the_rate(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="naps", lane="a", lane_ordered=True)
    def naps() -> None:
        raise Snooze(hours=1)

    mq.queue(queue).set(rate="2/1h")
    naps.enqueue()
    mq.remote("new", lane="b", lane_ordered=True).enqueue()
    burst(mq)
    assert spent(mq) == 2


def test_batch_items_count_against_the_rate_if_hours_close_after_a_failed_call(
    mq: EchoMQ, queue: str, monkeypatch
) -> None:
    @mq.batch(name="texts", queue=queue, size=4, wait=600, during=hours_from_now(-1, 1))
    def texts(numbers: list[int]) -> None:
        monkeypatch.setattr(mq, "ahead_ms", lambda: 7_200_000)
        raise OSError("busy")

    mq.queue(queue).set(rate="9/1h")
    sent = mq.enqueue_many(texts.s(number) for number in range(4))
    burst(mq)
    assert ([job.info().why.startswith("it is outside") for job in sent], spent(mq)) == ([True] * 4, 4)


def test_forwarded_callback_uses_no_rate_of_the_source_queue(mq: EchoMQ, queue: str, server: Server) -> None:
    heard, other = [], f"{queue}-other"
    listen = mq.job(name="listen")(lambda record: heard.append(record["id"]))
    work = mq.job(name="work", on_success=listen.options(queue=other))(len)
    mq.queue(queue).set(rate="4/1h")
    sent = mq.enqueue_many(work.s("ada") for _ in range(3))
    with server.client() as client:
        client.execute("SET", keys(other).pending, "not a set")
        Worker(mq, queues=[queue], burst=True, concurrency=1).run()
        client.execute("DEL", keys(other).pending)
    assert spent(mq) == 3
    mq.inspect.jobs(queue, state="scheduled").promote()
    with live_worker(mq):
        wait_until(lambda: len(heard) == 3)
    assert (sorted(heard), spent(mq)) == ([job.id for job in sent], 3)
