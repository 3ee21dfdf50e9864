"""A job that is handed back before it starts, or only forwarded, spends no rate. One that has started does."""

from __future__ import annotations

import asyncio
import time

import pytest

from echomq import Depends, EchoMQ, Snooze, Worker, admin, chain, current_job, jobs, metrics, mint
from echomq.protocol.keys import keys
from echomq.protocol.views import queue_view
from echomq.runtime import ConnectionFactory, Consumer, Later, Router
from support.apps import burst, live_worker
from support.consumer_scene import until
from support.hours import ALWAYS, hours_from_now
from support.servers import Server, wait_until


def set_rate(mq: EchoMQ) -> None:
    mq.run(admin.set_rate(mq.default_queue, 9, period_ms=3_600_000))


def spent(mq: EchoMQ) -> int:
    return mq.run(queue_view.queue(mq.default_queue)).rate_spent


@pytest.mark.table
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


@pytest.mark.table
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


def test_snoozed_job_counts_against_the_rate_and_unknown_job_does_not(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="naps", lane="a", lane_ordered=True)
    def naps() -> None:
        raise Snooze(hours=1)

    mq.queue(queue).set(rate="2/1h")
    naps.enqueue()
    mq.remote("new", lane="b", lane_ordered=True).enqueue()
    burst(mq)
    assert spent(mq) == 1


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


async def test_jobs_handed_back_to_keep_slots_free_keep_their_lane_rate(server: Server, queue: str) -> None:
    started, may_end = [], asyncio.Event()
    async with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-mail", f"{queue}-images"]) as mq:

        @mq.job(name="export", lane_by="shop", lane_rate="1/1d")
        async def export(shop: int) -> None:
            started.append(shop)
            await may_end.wait()

        ping, worker = mq.job(name="ping")(len), Worker(mq)
        serving = asyncio.create_task(worker.serve())
        for _ in range(3):
            await (await ping.aenqueue("quick")).result()
        await mq.aenqueue_many(export.s(shop) for shop in range(20))
        await until(lambda: len(started) >= 8)
        may_end.set()
        await until(lambda: len(started) == 20)
        worker.stop()
        await serving


async def test_stop_refunds_a_job_that_waits_for_a_dependency_but_not_a_running_job(mq: EchoMQ, working, queue) -> None:
    waiting = []

    async def hang() -> None:
        waiting.append(1)
        await asyncio.Event().wait()

    set_rate(mq)
    await mq.job(name="runs")(hang).aenqueue()
    async with working(grace=0):
        await until(lambda: waiting)

        @mq.job(name="waits")
        async def waits(model: None = Depends(hang, scope="worker")) -> None: ...

        await waits.aenqueue()
        await until(lambda: len(waiting) == 2)
        assert spent(mq) == 2
    assert spent(mq) == 1


async def test_stop_refunds_only_the_batch_items_that_were_in_no_call(mq: EchoMQ, working, queue: str) -> None:
    calls = []

    @mq.batch(name="texts", queue=queue, size=2, calls=1, wait=600)
    async def texts(numbers: list[int]) -> None:
        calls.append(numbers)
        await asyncio.Event().wait()

    set_rate(mq)
    await mq.aenqueue_many(texts.s(number) for number in range(3))
    async with working(grace=0):
        await until(lambda: calls and spent(mq) == 3)
    assert (calls, spent(mq)) == ([[0, 1]], 2)


in_processes = EchoMQ("valkey://localhost:1", default_queue="refunds")
in_processes.job(name="in_thread")(len)  # so that the worker claims more jobs than it has processes


@in_processes.job(name="hangs", process=True)
def hangs() -> None:
    current_job().progress(1)
    time.sleep(3_600)  # until the stop kills the process


@pytest.mark.slow
async def test_stop_refunds_only_the_jobs_that_wait_for_a_process(server: Server) -> None:
    with in_processes.testing(server.url):
        set_rate(in_processes)
        sent, worker = [await hangs.aenqueue() for _ in range(3)], Worker(in_processes, pool=1, grace=0)
        serving = asyncio.create_task(worker.serve())
        await until(lambda: "progress" in in_processes.run(metrics.row(sent[0].queue, sent[0].id)))
        assert spent(in_processes) == 3
        worker.stop()
        await serving
        assert spent(in_processes) == 1


def test_unknown_job_that_had_expired_gets_no_refund_because_it_was_not_charged(mq: EchoMQ, queue: str) -> None:
    set_rate(mq)
    mq.job(name="known")(len).enqueue("ada")
    mq.run(jobs.enqueue(queue, mint(), '{"v":1,"job":"new","expires_ms":1}'))
    burst(mq)
    assert spent(mq) == 1


async def snooze(_):
    return Later(3_600_000)


@pytest.mark.parametrize("handler", [snooze, lambda _: Later(3_600_000), Router(lambda _: Later(3_600_000))])
async def test_job_that_a_low_level_handler_delays_counts_against_the_rate(mq, server: Server, queue, handler) -> None:
    set_rate(mq)
    mq.run(jobs.enqueue(queue, mint(), "raw"))
    async with Consumer(ConnectionFactory(server.url), queue, handler) as consumer:
        await until(lambda: consumer.tally.snoozed)
    assert spent(mq) == 1
