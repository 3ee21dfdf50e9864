"""Waiting for results is prompt and cheap, and copes with lost connections, loops, threads and forks."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import pickle
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

from echomq import EchoMQ, Job, State, Worker, admin, jobs
from echomq.app.client import result_waiter
from echomq.errors import (
    BlockingCallWarning,
    DisconnectedError,
    JobCancelled,
    JobFailed,
    ResultTimeoutError,
    ServerError,
)
from echomq.protocol.keys import keys
from echomq.protocol.validation import MAX_SPAN_MS
from support.apps import burst
from support.consumer_scene import until
from support.machine_load import stretched
from support.servers import Server, wait_until

SOON = timedelta(seconds=40)
HOUR_MS = 3_600_000


def number(mq: EchoMQ) -> Any:
    """A job of the app that gives back its argument."""
    if (known := mq.jobs.get("number")) is not None:
        return known

    @mq.job(name="number")
    async def number(n: int) -> int:
        return n

    return number


async def finish(mq: EchoMQ, queue: str, job: Job[Any], left: bytes = b"1") -> None:
    """Ends a job as a worker would."""
    claimed = await mq.arun(jobs.claim(queue))
    assert claimed is not None
    assert claimed.id == job.id
    await mq.arun(jobs.complete(queue, job.id, claimed.attempts, result=left, result_ttl_ms=HOUR_MS))


def listeners(server: Server, queue: str) -> int:
    with server.client() as client:
        return int(client.execute("PUBSUB", "NUMSUB", keys(queue).results)[1])


async def test_result_arrives_by_notification_without_waiting_for_a_poll(
    mq: EchoMQ, queue: str, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.app.client.result_waiter.POLL_S", 3_600.0)
    job = await number(mq).aenqueue(1)
    waiting = asyncio.ensure_future(job.result(SOON))
    await until(lambda: listeners(server, queue))
    await finish(mq, queue, job)
    assert await waiting == 1


async def test_thousand_waiters_share_one_subscription_and_one_poll_per_message(
    mq: EchoMQ, queue: str, server: Server
) -> None:
    sent = await mq.aenqueue_many([number(mq).s(n) for n in range(1_000)])
    with server.client() as client:
        client.execute("CONFIG", "RESETSTAT")
        began = time.monotonic()
        waiting = asyncio.gather(*[job.result() for job in sent])
        await until(lambda: listeners(server, queue))
        while claimed := (await mq.arun(jobs.claim_many(queue, 50))).jobs:
            done = [jobs.Finished(job.id, job.attempts, b"7", HOUR_MS) for job in claimed]
            await mq.arun(jobs.complete_many(queue, done))
        assert await waiting == [7] * 1_000
        took, counted = time.monotonic() - began, client.calls()
    assert counted["subscribe"] == 1
    assert counted["publish"] == 20
    # The first, one for each message, and one a second; a poll reads 250 jobs per call.
    assert counted["mget"] <= 20 + 4 * (1 + took + 1)


@pytest.mark.repeated
async def test_a_thousand_idle_waits_cost_one_poll_per_interval(
    mq: EchoMQ, queue: str, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert result_waiter.POLL_S == 1
    monkeypatch.setattr(result_waiter, "POLL_S", 0.2)
    sent = await mq.aenqueue_many([number(mq).s(n) for n in range(1_000)])
    waiting = [asyncio.ensure_future(job.result()) for job in sent]
    with server.client() as client:
        await until(lambda: listeners(server, queue))
        client.execute("CONFIG", "RESETSTAT")
        began = time.monotonic()
        await until(lambda: client.calls().get("mget", 0) >= 3 * 4)
        took, counted = time.monotonic() - began, client.calls()
    assert took > 0.2
    assert counted["mget"] <= 4 * (took / 0.2 + 2)
    assert not counted.keys() & {"subscribe", "unsubscribe", "publish", "get"}
    for task in waiting:
        task.cancel()
    await asyncio.wait(waiting)


async def test_result_arrives_by_polling_when_the_notification_is_lost(
    mq: EchoMQ, queue: str, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = await number(mq).aenqueue(1)
    waiting = asyncio.ensure_future(job.result(SOON))
    await until(lambda: listeners(server, queue))
    # Drop every message, as if it had been lost.
    monkeypatch.setattr("echomq.app.client.result_waiter.ids_in", lambda data: [])
    await finish(mq, queue, job)
    assert await waiting == 1


async def test_result_arrives_after_the_pubsub_connection_is_killed(mq: EchoMQ, queue: str, server: Server) -> None:
    send = number(mq)
    for _ in range(3):
        job = await send.aenqueue(1)
        waiting = asyncio.ensure_future(job.result(SOON))
        await until(lambda: listeners(server, queue))
        with server.client() as client:
            client.execute("CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes")
        await until(lambda: listeners(server, queue))
        await finish(mq, queue, job)
        assert await waiting == 1


def test_first_get_during_an_outage_waits_until_its_timeout(start_server: Any) -> None:
    own = start_server()
    with EchoMQ(own.url, patience=0) as mq:
        job = mq.job(name="work")(lambda: None).enqueue()
        own.kill9()
        with pytest.raises(ResultTimeoutError):
            job.get(0.5)


async def test_wait_started_during_an_outage_gets_the_result_after_recovery(
    start_server: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(result_waiter, "_PAUSES_S", (0.001,))
    server = start_server(aof=True)
    async with EchoMQ(server.url, default_queue=queue, patience=0) as mq:
        job = await number(mq).aenqueue(1)
        server.kill9()
        waiting = asyncio.ensure_future(job.result())
        with pytest.raises(ResultTimeoutError):
            await job.result(1)
        server.start()
        async with EchoMQ(server.url) as other:
            await finish(other, queue, job)
        assert await waiting == 1


def test_get_outlasts_a_restart_of_the_server(
    start_server: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(result_waiter, "POLL_S", 0.01)
    caplog.set_level(logging.DEBUG, "echomq")
    server = start_server(aof=True)
    with ThreadPoolExecutor(1) as thread, EchoMQ(server.url, patience=0) as mq:
        job = number(mq).enqueue(7)
        waiting = thread.submit(job.get)
        wait_until(lambda: listeners(server, job.queue))
        with server.client() as client:  # the waiter polls only once it has read the reply to its subscription
            before = client.calls()["evalsha"]
            wait_until(lambda: client.calls()["evalsha"] > before + 2, what="a poll")

        server.kill9()
        wait_until(lambda: waiting.done() or "could not poll" in caplog.text, what="a failed poll")
        server.start()
        with EchoMQ(server.url) as other:
            number(other)
            burst(other)

        assert waiting.result() == 7


def test_get_raises_when_its_user_loses_the_permission_to_read_the_job(
    start_server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(result_waiter, "POLL_S", 0.01)
    server = start_server()
    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "on", ">word", "~*", "&*", "+@all")
        with ThreadPoolExecutor(1) as thread, EchoMQ(server.url.replace("://", "://ann:word@", 1)) as mq:
            job = number(mq).enqueue(7)
            waiting = thread.submit(job.get)
            wait_until(lambda: listeners(server, job.queue))

            client.execute("ACL", "SETUSER", "ann", "resetkeys")

            with pytest.raises(ServerError, match="NOPERM"):
                waiting.result()


async def test_result_arrives_by_polling_when_acl_forbids_subscribing(
    queue: str, server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    with server.client() as client:
        client.execute("ACL", "SETUSER", "deaf", "on", ">word", "~*", "+@all", "resetchannels")
    try:
        address = server.url.replace("://", "://deaf:word@", 1)
        async with EchoMQ(address, default_queue=queue) as mq:
            job = await number(mq).aenqueue(1)
            waiting = asyncio.ensure_future(job.result(SOON))
            await until(lambda: "could not subscribe to results" in caplog.text)
            await finish(mq, queue, job)
            assert await waiting == 1
    finally:
        with server.client() as client:
            client.execute("ACL", "DELUSER", "deaf")


async def test_result_timeout_error_reports_the_state_and_leaves_the_job_unchanged(mq: EchoMQ, queue: str) -> None:
    job = await number(mq).aenqueue(1)
    for timeout in (timedelta(milliseconds=1), timedelta(0), timedelta(milliseconds=50)):
        with pytest.raises(ResultTimeoutError, match=f"{job.id} .*did not finish within .* s: it is pending") as caught:
            await job.result(timeout)
        assert caught.value.state is State.PENDING
        assert isinstance(caught.value, TimeoutError)
        with pytest.raises(ResultTimeoutError, match="pending"):
            await asyncio.to_thread(job.get, timeout)
    claimed = await mq.arun(jobs.claim(queue))
    assert claimed is not None
    with pytest.raises(ResultTimeoutError) as caught:
        await job.result(timedelta(0))
    assert caught.value.state is State.ACTIVE


async def test_a_timeout_between_attempts_says_where_to_find_the_error(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="fails", queue=queue, backoff=[3600])
    async def fails() -> None:
        raise ValueError("no such customer")

    job = await fails.aenqueue()
    await Worker(mq, burst=True).serve()
    with pytest.raises(ResultTimeoutError, match=r"for a retry; see job\.info\(\)\.why .* job\.info\(\)\.error"):
        await job.result(0)
    info = await job.ainfo()
    assert "its retry is not due before" in str(info.why)
    assert "no such customer" in str(info.error)


async def test_cancelling_some_waiters_does_not_affect_the_others(mq: EchoMQ, queue: str, server: Server) -> None:
    job = await number(mq).aenqueue(1)
    waiting = [asyncio.ensure_future(job.result()) for _ in range(3)]
    await until(lambda: listeners(server, queue))
    for task in waiting[:2]:
        task.cancel()
    await asyncio.wait(waiting[:2])
    await finish(mq, queue, job)
    assert await waiting[2] == 1


async def test_the_subscription_ends_when_nobody_waits_for_a_while(
    mq: EchoMQ, queue: str, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.app.client.result_waiter.LINGER_S", 0.05)
    for _ in range(2):
        job = await number(mq).aenqueue(1)
        waiting = asyncio.ensure_future(job.result())
        await until(lambda: listeners(server, queue))
        waiting.cancel()
        await until(lambda: not listeners(server, queue))
        await finish(mq, queue, job)
        assert await job.result() == 1
    await until(lambda: not any("echomq" in task.get_name() for task in asyncio.all_tasks()))


@pytest.mark.slow
async def test_ten_thousand_finished_waits_leak_no_state_or_futures(mq: EchoMQ, queue: str) -> None:
    job = await number(mq).aenqueue(1)
    await finish(mq, queue, job)
    handles = list(map(number(mq).handle, [job.id] * 10_100))  # more than a connection's `max_pending`
    limit_s = stretched(SOON)
    assert await asyncio.gather(*[each.result(limit_s) for each in handles]) == [1] * 10_100
    hub = await mq.backend.connections.result_waiter()
    assert [each._waits for each in hub._queues.values()] == [{}]
    assert [each._due for each in hub._queues.values()] == [{}]
    gc.collect()
    assert sum(isinstance(each, asyncio.Future) and not each.done() for each in gc.get_objects()) < 50


async def test_aclose_raises_disconnected_error_in_pending_waiters(mq: EchoMQ, queue: str, server: Server) -> None:
    job = await number(mq).aenqueue(1)
    waiting = asyncio.ensure_future(job.result())
    blocked = asyncio.ensure_future(asyncio.to_thread(job.get))
    await until(lambda: listeners(server, queue) == 2)
    await mq.aclose()
    for each in (waiting, blocked):
        with pytest.raises(DisconnectedError, match="closed while"):
            await each
    # And a later wait opens everything again.
    await finish(mq, queue, job)
    assert await job.result(SOON) == 1
    assert await asyncio.to_thread(job.get, SOON) == 1


def test_threads_share_one_connection_and_one_thread(mq: EchoMQ, queue: str, server: Server) -> None:
    sent = [number(mq).enqueue(n) for n in range(20)]
    results: dict[int, int] = {}

    def wait(n: int) -> None:
        results[n] = sent[n].get(SOON)

    before = set(threading.enumerate())
    threads = [threading.Thread(target=wait, args=(n,)) for n in range(20)]
    for thread in threads:
        thread.start()
    while not listeners(server, queue):
        time.sleep(0.005)
    wait_until(lambda: len(set(threading.enumerate()) - before) <= len(threads) + 1)
    assert listeners(server, queue) == 1
    for claimed in mq.run(jobs.claim_many(queue, 20)).jobs:
        mq.run(jobs.complete(queue, claimed.id, claimed.attempts, result=b"3", result_ttl_ms=HOUR_MS))
    for thread in threads:
        thread.join(40)
    assert results == dict.fromkeys(range(20), 3)
    mq.close()
    assert set(threading.enumerate()) <= before


def test_get_of_a_stored_result_starts_no_thread_or_subscription(mq: EchoMQ, queue: str, server: Server) -> None:
    job = number(mq).enqueue(1)
    (claimed,) = mq.run(jobs.claim_many(queue, 1)).jobs
    mq.run(jobs.complete(queue, claimed.id, claimed.attempts, result=b"1", result_ttl_ms=HOUR_MS))
    before = set(threading.enumerate())
    assert job.get() == 1
    assert set(threading.enumerate()) <= before
    assert listeners(server, queue) == 0


def test_result_can_be_awaited_from_concurrent_and_successive_event_loops(mq: EchoMQ, queue: str) -> None:
    job = number(mq).enqueue(1)
    (claimed,) = mq.run(jobs.claim_many(queue, 1)).jobs

    async def wait() -> int:
        got: int = await job.result(SOON)
        return got

    got = list[int]()
    threads = [threading.Thread(target=lambda: got.append(asyncio.run(wait()))) for _ in range(3)]
    for thread in threads:
        thread.start()
    mq.run(jobs.complete(queue, claimed.id, claimed.attempts, result=b"1", result_ttl_ms=HOUR_MS))
    for thread in threads:
        thread.join(40)
    assert [*got, asyncio.run(wait()), asyncio.run(wait())] == [1] * 5


def test_finished_event_loops_are_garbage_collected(mq: EchoMQ) -> None:
    loops = list[weakref.ref[Any]]()

    async def use() -> None:
        loops.append(weakref.ref(asyncio.get_running_loop()))
        with pytest.raises(ResultTimeoutError):
            await job.result(timedelta(milliseconds=1))

    job = number(mq).enqueue(1)
    for _ in range(5):
        asyncio.run(use())
    gc.collect()
    assert sum(loop() is not None for loop in loops) <= 1, "the last one goes with the next"


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_child_waits_for_a_result_on_a_new_subscription(
    mq: EchoMQ, queue: str, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(result_waiter, "LINGER_S", 3_600.0)  # the parent's subscription is counted below
    job = number(mq).enqueue(1)

    def parent_listens() -> int:
        with pytest.raises(ResultTimeoutError):
            job.get(timedelta(milliseconds=20))  # it may end before it has subscribed
        return listeners(server, queue)

    wait_until(parent_listens, what="a thread and a subscription of the parent's")
    reading, writing = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.write(writing, b"%d" % job.get(SOON))
        finally:
            os._exit(0)
    os.close(writing)
    wait_until(lambda: listeners(server, queue) >= 2, what="the child's subscription")
    (claimed,) = mq.run(jobs.claim_many(queue, 1)).jobs
    mq.run(jobs.complete(queue, claimed.id, claimed.attempts, result=b"5", result_ttl_ms=HOUR_MS))
    with os.fdopen(reading, "rb") as answer:
        assert answer.read() == b"5"
    os.waitpid(pid, 0)
    assert job.get(SOON) == 5


async def test_a_failure_has_the_text_of_the_workers_traceback(mq: EchoMQ, working) -> None:
    @mq.job(name="fails", max_attempts=2, backoff=0.001)
    async def fails(what: str) -> int:
        raise ValueError(f"no\n{what}")

    async with working():
        job = await fails.aenqueue("way")
        with pytest.raises(
            JobFailed, match=rf"job {job.id} \(fails\) in queue .* failed on attempt 2: ValueError: no\nway"
        ):
            await job.result(SOON)
        with pytest.raises(JobFailed) as caught:
            await asyncio.to_thread(job.get)
    error = caught.value
    assert type(error) is JobFailed
    assert (error.id, error.name, error.queue, error.attempt) == (job.id, "fails", job.queue, 2)
    assert error.error == "ValueError: no\nway"
    assert 'raise ValueError(f"no\\n{what}")' in error.traceback
    assert error.traceback in "".join(error.__notes__)


def test_job_errors_survive_pickling() -> None:
    for error in (JobFailed("JOB1", "n", "q", 2, 'V: no\n  File "x"'), JobCancelled("JOB1", "", "q", 0, "cancelled")):
        again = pickle.loads(pickle.dumps(error))
        assert type(again) is type(error)
        assert (str(again), again.traceback, again.attempt) == (str(error), error.traceback, error.attempt)
    late = pickle.loads(pickle.dumps(ResultTimeoutError("late", State.ACTIVE)))
    assert (str(late), late.state) == ("late", State.ACTIVE)


async def test_maximum_timeout_is_accepted_by_result_and_get(mq: EchoMQ, queue: str, server: Server) -> None:
    job = await number(mq).aenqueue(1)
    most = timedelta(milliseconds=MAX_SPAN_MS)
    waiting = asyncio.gather(job.result(most), asyncio.to_thread(job.get, most))
    await until(lambda: listeners(server, queue) == 2)
    await finish(mq, queue, job)
    assert await waiting == [1, 1]


async def test_result_raises_job_cancelled_for_pending_and_running_jobs(mq: EchoMQ, working) -> None:
    started = asyncio.Event()

    @mq.job(name="long")
    async def long() -> None:
        started.set()
        await asyncio.Event().wait()

    waits = await long.aenqueue()
    waiting = asyncio.ensure_future(waits.result(SOON))
    await waits.acancel("no longer wanted")
    with pytest.raises(JobCancelled, match=r"was cancelled: cancelled: no longer wanted") as caught:
        await waiting
    assert isinstance(caught.value, JobFailed)
    assert caught.value.traceback == ""
    async with working():
        runs = await long.aenqueue()
        await started.wait()
        waiting = asyncio.ensure_future(runs.result(SOON))
        await runs.acancel()
        with pytest.raises(JobCancelled):
            await waiting


async def test_job_failed_after_max_stalled_reports_the_interrupted_attempt(mq: EchoMQ, queue: str) -> None:
    job = await number(mq).aenqueue(1)
    waiting = asyncio.ensure_future(job.result(SOON))
    await mq.arun(jobs.claim_many(queue, 1, lease_ms=1))

    async def swept() -> bool:
        return bool((await mq.arun(jobs.sweep(queue, max_stalled=1))).dead)

    await until(swept)
    with pytest.raises(JobFailed, match="failed on attempt 1: stalled") as caught:
        await waiting
    assert caught.value.attempt == 1


async def test_manually_retried_job_can_be_awaited_again(mq: EchoMQ, queue: str) -> None:
    job = await number(mq).aenqueue(1)
    await job.acancel()
    with pytest.raises(JobCancelled):
        await job.result(SOON)
    await mq.arun(admin.reprocess_job(queue, job.id))
    waiting = asyncio.ensure_future(job.result(SOON))
    await finish(mq, queue, job)
    assert await waiting == 1


async def test_blocking_get_on_a_running_event_loop_warns(mq: EchoMQ, queue: str) -> None:
    job = await number(mq).aenqueue(1)
    message = r"get\(\) blocks the running event loop .*; await result\(\) instead"
    with pytest.raises(ResultTimeoutError), pytest.warns(BlockingCallWarning, match=message):
        job.get(timedelta(0))


def warned(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for name, level, text in caplog.record_tuples if (name, level) == ("echomq", logging.WARNING)]


@pytest.mark.parametrize("method", ["get", "stream", "events"])
async def test_blocking_wait_on_a_loop_is_logged_once_after_enqueue_has_used_up_the_warning(
    mq: EchoMQ, method: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.warns(BlockingCallWarning, match="aenqueue"):
        job = number(mq).enqueue(1)
    job.cancel()
    for _ in range(2):
        with suppress(JobCancelled):
            list(getattr(job, method)(SOON))
    (message,) = warned(caplog)
    assert message.startswith(f"{method}() blocks the running event loop")


async def test_get_that_has_raised_the_warning_itself_is_not_logged_too(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture
) -> None:
    job = await number(mq).aenqueue(1)
    with pytest.raises(ResultTimeoutError), pytest.warns(BlockingCallWarning):
        job.get(0)
    with pytest.raises(ResultTimeoutError):
        job.get(0)
    assert warned(caplog) == []
