"""A worker whose loop is broken logs the cause, stops, and raises or exits with 1. Its stop always ends."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
from contextlib import closing

import pytest

from echomq import EchoMQ, EchoMQError, State, Worker, metrics
from echomq.protocol.backoff import Fixed
from echomq.runtime import Consumer, LeaseKeeper, loop_watch, periodic_loop
from echomq.runtime.consumer.fetcher import Fetcher
from echomq.runtime.consumer.shutdown import Shutdown
from echomq.runtime.maintenance import chores
from echomq.runtime.maintenance.chores import Chore, Chores
from echomq.runtime.wakes import bundle
from echomq.runtime.wakes.bundle import QueueBundle
from echomq.worker import stopping
from echomq.worker.breakdown import Breakdown
from echomq.worker.lifecycle import own_process
from support.consumer_scene import until
from support.servers import wait_until
from support.subprocesses import NOTING, Process, noted, starting


class PatchError(Exception):
    """The error of a library that has patched the process."""


class Exit(BaseException):
    """An error that no loop catches."""


def raising(kind=PatchError):
    def broken(*_, **__):
        raise kind("patched")

    return broken


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    """Makes a loop broken at its second failure in a row, which follows the first at once."""
    monkeypatch.setattr(loop_watch, "BROKEN_AFTER_S", 0)
    monkeypatch.setattr(periodic_loop, "pauses_after_failures", lambda _: Fixed(5))
    monkeypatch.setattr(chores, "pauses_after_failures", lambda _: Fixed(5))
    monkeypatch.setattr(bundle, "BEAT_MS", 20)


@pytest.fixture(autouse=True)
def quick(mq):
    @mq.job(name="quick")
    async def quick():
        pass

    return quick


async def serve(mq, **options):
    """Return a worker that has become idle, and the task that serves."""
    worker = Worker(mq, **options)
    serving = asyncio.ensure_future(worker.serve())
    await until(lambda: serving.done() or (worker.consumers and all(each.idle for each in worker.consumers)))
    return worker, serving


async def assert_broken(serving, what, kind=PatchError):
    with pytest.raises(EchoMQError, match=f"broken.*{what}.*{kind.__name__}") as raised:
        await serving
    assert type(raised.value.__cause__) is kind


async def test_consumer_that_keeps_failing_stops_the_worker_after_its_running_job(mq, queue, monkeypatch, caplog):
    may_finish, closed = asyncio.Event(), []
    mq.on_shutdown(lambda: closed.append("hook"))

    @mq.job
    async def slow():
        await may_finish.wait()

    worker, serving = await serve(mq, grace=600)
    job = await slow.aenqueue()
    await until(lambda: sum(each.in_hand for each in worker.consumers))
    with monkeypatch.context() as patch:
        patch.setattr(Fetcher, "ready", raising())
        await slow.options(queue=queue).after(hours=1).aenqueue()
        await until(lambda: "the worker is broken" in caplog.text)
    assert not serving.done()
    may_finish.set()
    await assert_broken(serving, f"queue {queue}")
    assert (await job.astate(), closed) == (State.COMPLETED, ["hook"])
    (record,) = [record for record in caplog.records if "worker is broken" in record.getMessage()]
    assert (record.levelname, record.exc_info[0]) == ("ERROR", PatchError)
    assert [task for task in asyncio.all_tasks() if queue in task.get_name()] == []


async def test_raising_record_factory_makes_serve_raise(mq, queue, monkeypatch):
    monkeypatch.setattr("echomq.runtime.consumer.shutdown.SIGN_OFF_S", 0.01)

    @mq.job(max_attempts=1)
    async def fails():
        logging.setLogRecordFactory(raising())
        raise ValueError("the card was declined")

    _, serving = await serve(mq, grace=0)
    factory = logging.getLogRecordFactory()
    try:
        await fails.aenqueue()
        await asyncio.wait([serving])
    finally:
        logging.setLogRecordFactory(factory)
    await assert_broken(serving, f"queue {queue}")


async def test_consumer_whose_task_ends_stops_the_worker(mq, queue, quick, monkeypatch):
    worker, serving = await serve(mq, queues=[queue])
    monkeypatch.setattr(Consumer, "_fire_schedules", raising(Exit))
    await quick.aenqueue()
    await assert_broken(serving, f"queue {queue}", Exit)
    await worker.consumers[0]._source.stop()
    await worker.consumers[0]._close(sign_off=False)


@pytest.mark.parametrize("task_name", ["echomq QUEUE:consumer", "echomq QUEUE+1"], ids=["consumer", "bundle"])
async def test_cancelling_one_of_the_loops_stops_the_worker(mq, queue, task_name):
    _, serving = await serve(mq, queues=[queue, f"{queue}-other"])
    next(task for task in asyncio.all_tasks() if task.get_name() == task_name.replace("QUEUE", queue)).cancel()
    await assert_broken(serving, queue, asyncio.CancelledError)


async def test_cancelling_every_task_is_an_ordinary_stop(mq, caplog):
    _, serving = await serve(mq)
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await serving
    assert "broken" not in caplog.text


@pytest.mark.parametrize("method", ["_check", "_wait_for_beat"], ids=["keeps failing", "ends"])
async def test_broken_bundle_stops_the_worker(mq, queue, monkeypatch, method):
    _, serving = await serve(mq)
    monkeypatch.setattr(QueueBundle, method, raising())
    await assert_broken(serving, queue)


@pytest.mark.parametrize("method", ["beat", "_wait"], ids=["keeps failing", "ends"])
async def test_broken_lease_keeper_stops_the_worker(mq, monkeypatch, method):
    _, serving = await serve(mq, lease=0.05)
    monkeypatch.setattr(LeaseKeeper, method, raising())
    await assert_broken(serving, "leases")


async def test_failing_chores_stop_no_worker(mq, queue, quick, monkeypatch, caplog):
    monkeypatch.setattr(Chores, "_deliver", raising())
    worker, serving = await serve(mq, queues=[queue])

    def has_failed_three_times():
        worker.consumers[0]._start_chores_now(Chore.DELIVER_OUTBOX)
        return "background: degraded beat 3" in caplog.text

    await until(has_failed_three_times)
    await (await quick.aenqueue()).result(timeout=50)
    assert not serving.done()
    caplog.set_level(logging.INFO, "echomq")
    worker.stop()
    await serving
    assert any("could not unregister" in message and "PatchError" in message for message in caplog.messages)


@pytest.mark.parametrize("deployment", ["start_server", pytest.param("sentinels", marks=pytest.mark.slow)])
async def test_reconnects_that_fail_with_a_foreign_error_stop_the_worker(request, queue, monkeypatch, deployment):
    monkeypatch.setattr("echomq.wire.outage.Outage.wait_s", lambda *_: 0.0)
    if deployment == "start_server":
        primary = request.getfixturevalue(deployment)(tcp=True)
        url = primary.tcp_url
    else:
        servers = request.getfixturevalue(deployment)
        primary, url = servers.primaries[0], servers.url
    async with EchoMQ(url.replace("127.0.0.1", "localhost"), default_queue=queue) as mq:
        mq.job(name="quick")(lambda: None)
        _, serving = await serve(mq)
        with primary.client() as client, monkeypatch.context() as patch:
            patch.setattr(socket, "getaddrinfo", raising())
            for line in client.execute("CLIENT", "LIST").decode().splitlines():
                if f"{queue}:consumer" in line:
                    client.execute("CLIENT", "KILL", "ID", line.split()[0].removeprefix("id="))
            await assert_broken(serving, f"queue {queue}")


async def test_stopping_one_consumer_leaves_the_other_queues_served(mq, queue, quick):
    worker, serving = await serve(mq, queues=[f"{queue}-other", queue])
    await worker.consumers[0].stop()
    await (await quick.aenqueue()).result(timeout=50)
    worker.stop()
    await serving


async def test_consumer_that_a_job_builds_ends_no_worker(mq, queue, quick):
    @mq.job
    async def consumes():
        consumer = Consumer(mq.connection_factory(), f"{queue}-own", lambda _: None)
        await consumer.start()
        consumer._fetcher.ready = raising()
        await until(lambda: consumer.degraded.count >= 3)
        del consumer._fetcher.ready
        await consumer.stop()

    worker, serving = await serve(mq)
    await (await consumes.aenqueue()).result(timeout=50)
    await (await quick.aenqueue()).result(timeout=50)
    worker.stop()
    await serving


async def test_overdue_stop_cancels_the_running_jobs_and_raises(mq, queue, monkeypatch):
    monkeypatch.setattr(stopping, "_OVERDUE_S", 0)
    started, cancelled = asyncio.Event(), asyncio.Event()

    @mq.job
    async def endless():
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    worker, serving = await serve(mq, queues=[queue], grace=0)
    job = await endless.aenqueue()
    await started.wait()
    monkeypatch.setattr(loop_watch, "BROKEN_AFTER_S", 3_600)
    monkeypatch.setattr(Shutdown, "step", raising())
    monkeypatch.setattr(periodic_loop, "log_failed_beat", lambda *_: None)
    worker.stop()
    await assert_broken(serving, "its stop", TimeoutError)
    await cancelled.wait()
    await until(lambda: not any(queue in task.get_name() for task in asyncio.all_tasks()), "the consumer's end")
    assert await job.astate() is State.ACTIVE  # it stalls when its lease has expired


def count_ticks_of_stops(monkeypatch):
    """Return a list that gains an item whenever a stopping worker checks whether its consumers are overdue."""
    ticks, wait = [], asyncio.wait

    async def counting_wait(tasks, **options):
        if options.get("timeout") == stopping._TICK_S:
            ticks.append(None)
        return await wait(tasks, **options)

    monkeypatch.setattr(stopping, "_TICK_S", 0.003)
    monkeypatch.setattr(asyncio, "wait", counting_wait)
    return ticks


@pytest.mark.parametrize("has_served", [False, True], ids=["new worker", "after an earlier stop at once"])
async def test_stop_is_not_overdue_during_the_grace_period(mq, monkeypatch, has_served):
    started, may_finish = asyncio.Event(), asyncio.Event()

    @mq.job
    async def slow():
        started.set()
        await may_finish.wait()

    worker = Worker(mq, grace=3_600)
    job = await slow.aenqueue()
    if has_served:
        serving = asyncio.ensure_future(worker.serve())
        await started.wait()
        worker.stop_soon(at_once=True)  # ends this run's grace period, and hands the job back
        await serving
        started.clear()
    monkeypatch.setattr(stopping, "_OVERDUE_S", 0)
    ticks = count_ticks_of_stops(monkeypatch)
    serving = asyncio.ensure_future(worker.serve())
    await started.wait()

    worker.stop()
    await until(lambda: len(ticks) >= 3 or serving.done())
    may_finish.set()
    await serving

    assert await job.astate() is State.COMPLETED


async def test_stop_request_is_kept_if_a_consumer_raises_at_it(mq, monkeypatch):
    worker, serving = await serve(mq)
    monkeypatch.setattr(Consumer, "internal_begin_stop", raising())
    worker.stop()
    await serving


async def test_broken_worker_does_not_wait_forever_for_a_shutdown_hook(mq, monkeypatch):
    has_begun, may_return, limits = asyncio.Event(), asyncio.Event(), []

    @mq.on_shutdown
    async def hangs():
        has_begun.set()
        await may_return.wait()

    worker, serving = await serve(mq, grace=5, lease=0.05)
    with monkeypatch.context() as patch:
        patch.setattr(Breakdown, "limit_cleanup", lambda _, seconds: limits.append(seconds))
        patch.setattr(LeaseKeeper, "_wait", raising())
        await has_begun.wait()
    assert limits == [15]
    worker._breakdown.limit_cleanup(0)  # as if that time had passed
    await assert_broken(serving, "leases")
    assert serving.cancelling() == 0
    may_return.set()


async def test_shutdown_hook_of_a_sound_worker_has_no_time_limit(mq, monkeypatch):
    monkeypatch.setattr(own_process, "MARGIN_S", 0)  # with no grace period either, a broken worker's limit is 0 s
    finished = []

    @mq.on_shutdown
    async def outlasts_the_limit():
        await asyncio.sleep(0.01)  # timers fire in order, so such a limit would expire first on any machine
        finished.append("hook")

    worker, serving = await serve(mq, grace=0)

    worker.stop()
    await asyncio.wait([serving])

    assert finished == ["hook"]
    assert serving.exception() is None


def test_run_raises_from_the_cause_and_can_be_called_again(mq, quick, monkeypatch):
    worker, job = Worker(mq, burst=True), quick.enqueue()
    with monkeypatch.context() as patch:
        patch.setattr(Fetcher, "ready", raising())
        with pytest.raises(EchoMQError, match="broken") as raised:
            worker.run()
    assert type(raised.value.__cause__) is PatchError
    worker.run()
    assert job.state() is State.COMPLETED


TASKS = (
    NOTING
    + """
from echomq.runtime import loop_watch

loop_watch.BROKEN_AFTER_S = 0

@mq.job(name="work")
async def work(number: int) -> None:
    note("done", number)

@mq.job(name="patches")
async def patches() -> None:
    asyncio.get_running_loop().set_task_factory(lambda loop: None)
    note("patched", 0)

@mq.job(name="slow")
def slow() -> None:
    note("begun", 0)
    while not (here / "go").exists():
        time.sleep(0.01)

@mq.job(name="breaks")
def breaks() -> None:
    from echomq.runtime.consumer.fetcher import Fetcher
    ready = Fetcher.ready
    Fetcher.ready = lambda self, now: ready(self, now) if self._settler.waiting or self.under_way else 1 / 0
    note("broken", 0)

@mq.on_shutdown
def close() -> None:
    note("closed", 0)
"""
)


@pytest.fixture
def app(mq):
    """An app with the same job names as `TASKS`, for enqueuing."""
    for name in ("work", "patches", "slow", "breaks"):
        mq.job(name=name)(lambda number=0: None)
    return mq


@pytest.mark.slow
def test_sigterm_gives_jobs_their_grace_period_although_no_task_can_be_created(app, server, queue, tmp_path):
    with closing(Process(tmp_path, TASKS.replace("_S = 0", "_S = 3_600"), server, queue)) as worker:
        slow = app.jobs["slow"].enqueue()
        wait_until(lambda: noted(tmp_path / "begun"))
        app.jobs["patches"].enqueue()
        wait_until(lambda: noted(tmp_path / "patched"))
        worker.signal(signal.SIGTERM)
        worker.wait_for_log("received SIGTERM")
        (tmp_path / "go").touch()
        assert worker.wait() == 1, worker.log
    assert "the worker is broken" in worker.log
    assert slow.state() is State.COMPLETED
    assert noted(tmp_path / "closed")


BLOCKING_HOOK = """
from echomq.worker.lifecycle import own_process
own_process.MARGIN_S = 0.1

@mq.on_shutdown
def blocks() -> None:
    time.sleep(600)
"""


@pytest.mark.slow
def test_broken_worker_exits_with_1_although_a_hook_blocks_its_loop(app, server, queue, tmp_path):
    app.jobs["breaks"].enqueue()
    with closing(Process(tmp_path, TASKS + BLOCKING_HOOK, server, queue, "--grace", "0")) as worker:
        assert worker.wait() == 1, worker.log
    assert "ZeroDivisionError" in worker.log


@pytest.mark.slow
def test_supervisor_replaces_a_broken_worker_and_no_job_is_lost(app, server, queue, tmp_path):
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        supervisor = start("--processes", "2")
        app.jobs["breaks"].enqueue()
        supervisor.wait_for_log("ended with exit code 1")
        app.enqueue_many(app.jobs["work"].s(number) for number in range(20))
        wait_until(lambda: app.run(metrics.counts(queue)).completed == 21 and len(supervisor.workers()) == 3)
    assert sorted(number for number, _ in noted(tmp_path / "done")) == list(range(20))
