"""Cancelling makes a waiting job dead and asks an active one to stop. Neither is retried."""

from __future__ import annotations

import asyncio
import threading
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import (
    Cancellation,
    Cancelled,
    Dedup,
    EchoMQ,
    Fixed,
    InvalidInputError,
    Snooze,
    State,
    chain,
    current_job,
    jobs,
    metrics,
    mint,
)
from echomq.errors import IdError
from echomq.protocol.keys import keys
from echomq.runtime.lease_keeper import LeaseKeeper
from support.apps import Rows, burst, state_is
from support.consumer_scene import until
from support.servers import wait_until


@pytest.mark.parametrize("kind", ["now", "later", "in a lane"])
def test_cancel_makes_a_waiting_job_dead_immediately(mq: EchoMQ, queue: str, dead_rows: Rows, kind: str) -> None:
    @mq.job(name="work")
    def work() -> None: ...

    bound = {"now": work.options(), "later": work.after(hours=1), "in a lane": work.options(lane="acme")}[kind]
    job = bound.enqueue()
    assert job.cancel("not wanted") is Cancellation.DEAD
    assert job.state() is State.DEAD
    (row,) = dead_rows()
    assert row["last_error"] == b"cancelled: not wanted"
    assert mq.run(jobs.claim(queue)) is None
    assert job.cancel() is Cancellation.DEAD


def test_cancel_of_a_finished_or_unknown_job_returns_gone(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="work")
    def work() -> None: ...

    job = work.enqueue()
    claimed = mq.run(jobs.claim(queue))
    assert claimed is not None
    mq.run(jobs.complete(queue, claimed.id, claimed.token))
    assert job.cancel() is Cancellation.GONE
    assert job.state() is State.ABSENT
    assert mq.cancel(mint()) is Cancellation.GONE


def test_app_cancels_a_job_by_id(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="work")
    def work() -> None: ...

    assert mq.cancel(work.enqueue().id, reason="r") is Cancellation.DEAD
    other = work.options(queue=f"{queue}-other").enqueue()
    assert mq.cancel(other.id, queue=queue) is Cancellation.GONE
    assert mq.cancel(other.id, queue=f"{queue}-other") is Cancellation.DEAD
    with pytest.raises(IdError):
        mq.cancel("ORD0KHTOWnGLuC")
    reason: Any = 5
    with pytest.raises(InvalidInputError, match="must be str, not int"):
        other.cancel(reason)


async def test_cancel_interrupts_a_running_async_job(mq: EchoMQ, working, dead_rows: Rows) -> None:
    started = asyncio.Event()
    ended = list[tuple[bool, str | None]]()

    @mq.job(name="work")
    async def work() -> None:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.append((current_job().cancelled, current_job().reason))

    job = await work.aenqueue()
    async with working():
        await started.wait()
        assert await job.acancel("not wanted") is Cancellation.REQUESTED
        await state_is(job, State.DEAD)
    (row,) = await asyncio.to_thread(dead_rows)
    assert row["last_error"] == b"cancelled: not wanted"
    assert ended == [(True, "cancelled: not wanted")]
    await mq.aclose()


async def test_running_sync_job_sees_the_cancellation_and_stops(mq: EchoMQ, working, dead_rows: Rows) -> None:
    started, seen = threading.Event(), list[tuple[bool, str | None]]()

    @mq.job(name="work")
    def work() -> None:
        job = current_job()
        seen.append((job.cancelled, job.reason))
        job.raise_if_cancelled()
        started.set()
        wait_until(lambda: job.cancelled)
        seen.append((job.cancelled, job.reason))
        job.raise_if_cancelled()
        raise AssertionError("it was to end here")

    job = await work.aenqueue()
    async with working():
        await until(started.is_set)
        assert await mq.acancel(job.id) is Cancellation.REQUESTED
        await state_is(job, State.DEAD)
    (row,) = await asyncio.to_thread(dead_rows)
    assert row["last_error"] == b"cancelled"
    assert seen == [(False, None), (True, "cancelled")]
    await mq.aclose()


async def test_sync_job_that_ignores_cancellation_completes(mq: EchoMQ, queue: str, working) -> None:
    started, go = threading.Event(), threading.Event()

    @mq.job(name="work")
    def work() -> None:
        started.set()
        go.wait()

    job = await work.aenqueue()
    async with working():
        await until(started.is_set)
        await job.acancel()
        go.set()
        await state_is(job, State.COMPLETED)
    assert (await mq.arun(metrics.counts(queue))).completed == 1
    await mq.aclose()


async def test_cancelled_job_that_then_fails_is_not_retried(mq: EchoMQ, queue: str, working) -> None:
    started, go = threading.Event(), threading.Event()

    @mq.job(name="work")
    def work() -> None:
        started.set()
        go.wait()
        wait_until(lambda: current_job().cancelled)
        raise RuntimeError("failed in the meantime")

    job = await work.aenqueue()
    async with working():
        await until(started.is_set)
        await job.acancel()
        go.set()
        await state_is(job, State.DEAD)
    assert (await mq.arun(metrics.row(queue, job.id)))["last_error"].startswith(b"cancelled")
    await mq.aclose()


@pytest.mark.parametrize(
    ("reason", "text"), [((), b"cancelled"), (("the order is gone",), b"cancelled: the order is gone")]
)
async def test_job_that_raises_cancelled_is_dead_with_its_reason(
    mq: EchoMQ, working, dead_rows: Rows, reason, text
) -> None:
    @mq.job(name="work")
    async def work() -> None:
        raise Cancelled(*reason)

    job = await work.aenqueue()
    async with working():
        await state_is(job, State.DEAD)
    (row,) = await asyncio.to_thread(dead_rows)
    assert row["last_error"] == text
    await mq.aclose()


def test_cancelled_exception_rejects_a_non_string_reason() -> None:
    reason: Any = 5
    with pytest.raises(InvalidInputError, match="the reason of Cancelled must be str, not int: 5"):
        Cancelled(reason)


async def test_lost_lease_cancels_the_run_without_making_the_job_dead(
    mq: EchoMQ, queue: str, working, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The lease is too long to lapse, but is renewed often from the keeper's first beat on.
    beat = LeaseKeeper.beat
    monkeypatch.setattr(LeaseKeeper, "beat", lambda keeper, now: beat(keeper))
    monkeypatch.setattr("echomq.runtime.lease_keeper._next_renewal", lambda _, now: now + 0.05)
    started, seen, ended = threading.Event(), list[str | None](), threading.Event()

    @mq.job(name="work")
    def work() -> None:
        job = current_job()
        if started.is_set():
            ended.set()
            return
        started.set()
        wait_until(lambda: job.cancelled)
        seen.append(job.reason)
        job.raise_if_cancelled()

    job = await work.aenqueue()
    # One slot: nobody claims it before this run ends, so that its token is still the right one.
    async with working(lease=timedelta(hours=1), concurrency=1):
        await until(started.is_set)
        # The lease ends over the worker's head, and the job is claimable again.
        token = int((await mq.arun(metrics.row(queue, job.id)))["attempts"])
        assert await mq.arun(jobs.release(queue, job.id, token)) is None
        await until(ended.is_set)
        await state_is(job, State.COMPLETED)
        await until(lambda: seen)
    assert "lease was lost" in str(seen[0])
    assert (await mq.arun(metrics.counts(queue))).dead == 0
    await mq.aclose()


async def test_job_that_cancels_its_asyncio_task_fails_and_is_retried(mq: EchoMQ, working, dead_rows: Rows) -> None:
    seen: list[int] = []

    @mq.job(name="work", max_attempts=2, backoff=Fixed(0))
    async def work() -> None:
        seen.append(current_job().attempt)
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        await asyncio.sleep(0)

    job = await work.aenqueue()
    async with working():
        await state_is(job, State.DEAD)
    assert seen == [1, 2]
    (row,) = await asyncio.to_thread(dead_rows)
    assert b"CancelledError" in row["last_error"]
    await mq.aclose()


def test_cancelled_failed_job_keeps_its_error_and_is_no_longer_a_failure(mq: EchoMQ, queue: str) -> None:
    job = mq.job(name="fail", max_attempts=1)(lambda: 1 / 0).enqueue()
    burst(mq)
    error = job.info().error
    assert [job.cancel("refunded"), job.cancel("again")] == [Cancellation.DEAD] * 2
    assert job.info().error == f"cancelled: refunded, after {error}"
    assert mq.inspect.jobs(state="failed").count() == 0
    assert mq.connection().execute("EXISTS", keys(queue).metrics_died) == 0


@pytest.mark.parametrize("reason", ["cancelled", "by mistake"])
@pytest.mark.parametrize("kind", ["after", "at", "in a lane", "debounced", "snoozed", "parent at", "parent after"])
def test_retry_gives_a_job_that_was_cancelled_during_its_delay_the_rest_of_it(mq: EchoMQ, kind, reason) -> None:
    month = timedelta(days=30)
    work = mq.job(name="work")(lambda snooze=False: Snooze(month) if snooze else None)
    when = datetime.now(UTC) + month
    job = {
        "after": work.after(month).enqueue,
        "at": work.at(when).enqueue,
        "in a lane": work.options(lane="acme").after(month).enqueue,
        "debounced": work.debounce("key", month).enqueue,
        "snoozed": lambda: work.enqueue(True),
        "parent at": lambda: chain(work.s(), work.at(when).s()).enqueue().job,
        "parent after": lambda: chain(work.s(), work.after(month).s()).enqueue().job,
    }[kind]()
    if kind == "snoozed":
        burst(mq)
    job.cancel(reason)
    if kind.startswith("parent"):
        assert job.retry()
        assert job.state() is State.AWAITING_CHILDREN
        job.cancel(reason)
        burst(mq)  # its child completes
    assert job.retry()
    info = job.info()
    assert info.state is State.SCHEDULED
    assert abs(info.due - when) < timedelta(minutes=5)


def test_retry_does_not_restore_a_backoff(mq: EchoMQ) -> None:
    job = mq.job(name="work", backoff=3_600)(lambda: 1 / 0).enqueue()
    burst(mq)
    job.cancel()
    assert job.retry()
    assert job.state() is State.PENDING


def test_retried_follower_does_not_wait_for_the_lease_of_the_job_that_it_followed(mq: EchoMQ, queue: str) -> None:
    work = mq.job(name="work")(lambda: None).options(dedup=Dedup("key", replace=True))
    work.enqueue()
    mq.run(jobs.claim(queue, lease_ms=3_600_000))
    follower = work.enqueue()
    assert follower.state() is State.SCHEDULED
    follower.cancel()
    assert follower.retry()
    assert follower.state() is State.PENDING
