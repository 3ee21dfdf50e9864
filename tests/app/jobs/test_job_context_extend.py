"""A running job can extend its timeout."""

from __future__ import annotations

import asyncio
import threading
import time
from datetime import UTC, datetime, timedelta

import pytest

from echomq import Cancelled, EchoMQ, InvalidInputError, State, Worker, current_job, metrics
from support.apps import burst, state_is
from support.consumer_scene import until
from support.servers import wait_until

SHORT = timedelta(milliseconds=100)


def first_line(mq: EchoMQ, job) -> str:
    return mq.run(metrics.row(job.queue, job.id))["last_error"].decode().split("\n")[0]


def outlive(may_time_out: threading.Event) -> None:
    """Wait until the job's original timeout has passed."""
    may_time_out.set()
    end = time.monotonic() + SHORT.total_seconds() + 0.1
    wait_until(lambda: time.monotonic() > end, what="the first deadline has gone by")


def test_extended_async_job_runs_past_its_original_deadline(mq: EchoMQ, may_time_out: threading.Event) -> None:
    seen: list[object] = []

    @mq.job(timeout=SHORT)
    async def work() -> None:
        job = current_job()
        before = job.deadline
        after = job.extend(hours=1)
        assert before is not None
        assert after is not None
        seen.append(after - before)
        await asyncio.to_thread(outlive, may_time_out)
        seen.append(job.deadline == after)

    job = work.enqueue()
    burst(mq)
    assert (seen, job.state()) == ([timedelta(hours=1), True], State.COMPLETED)


def test_async_job_can_call_extend_from_another_thread(mq: EchoMQ, may_time_out: threading.Event) -> None:
    @mq.job(timeout=SHORT)
    async def work() -> None:
        job = current_job()
        await asyncio.to_thread(job.extend, timedelta(hours=1))
        await asyncio.to_thread(outlive, may_time_out)

    job = work.enqueue()
    burst(mq)
    assert job.state() is State.COMPLETED


def test_extended_sync_job_runs_past_its_original_deadline(mq: EchoMQ, may_time_out: threading.Event) -> None:
    @mq.job(timeout=SHORT)
    def work() -> None:
        job = current_job()
        job.extend(hours=1)
        outlive(may_time_out)
        job.raise_if_cancelled()

    job = work.enqueue()
    burst(mq)
    assert job.state() is State.COMPLETED


def test_job_times_out_at_the_extended_deadline(mq: EchoMQ, may_time_out: threading.Event) -> None:
    @mq.job(timeout=SHORT, max_attempts=1)
    async def work() -> None:
        current_job().extend(milliseconds=50)
        may_time_out.set()
        await asyncio.Event().wait()

    @mq.job(timeout=SHORT, max_attempts=1)
    def plain() -> None:
        job = current_job()
        job.extend(milliseconds=50)
        may_time_out.set()
        wait_until(lambda: job.cancelled, what="its time is over")
        with pytest.raises(Cancelled):
            job.extend(milliseconds=50)

    sent = []
    for each in (work, plain):
        may_time_out.clear()
        sent.append(each.enqueue())
        asyncio.run(Worker(mq, burst=True).serve())  # `run` ends the process while a function is in its thread
    assert first_line(mq, sent[0]) == "TimeoutError: not done after 150 ms"
    assert first_line(mq, sent[1]).startswith("TimeoutError: not done after 150 ms; its function still runs")


def test_extend_after_the_timeout_raises_cancelled(mq: EchoMQ) -> None:
    seen: list[str] = []

    @mq.job(timeout=SHORT, max_attempts=1)
    async def work() -> None:
        job = current_job()
        before = job.deadline
        try:
            await asyncio.Event().wait()
        finally:
            with pytest.raises(Cancelled) as caught:
                job.extend(minutes=5)
            seen.append(caught.value.reason)
            assert job.deadline == before

    sent = work.enqueue()
    burst(mq)
    assert seen == ["its time is over"]
    assert first_line(mq, sent) == "TimeoutError: not done after 100 ms"


def test_extend_without_a_timeout_returns_none(mq: EchoMQ) -> None:
    seen: list[datetime | None] = []

    @mq.job
    def work() -> None:
        seen.append(current_job().extend(hours=1))

    work.enqueue()
    burst(mq)
    assert seen == [None]


def test_extend_in_a_cancelled_job_raises_cancelled(mq: EchoMQ) -> None:
    ready = threading.Event()
    seen: list[str] = []

    @mq.job(timeout=timedelta(minutes=5))
    def work() -> None:
        job = current_job()
        ready.set()
        wait_until(lambda: job.cancelled, what="it is cancelled")
        try:
            job.extend(minutes=5)
        except Cancelled as error:
            seen.append(error.reason)
            raise

    job = work.enqueue()

    async def serve() -> None:
        worker = Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        await until(ready.is_set)
        await job.acancel("not wanted")
        await state_is(job, State.DEAD)
        worker.stop()
        await serving

    asyncio.run(serve())
    assert seen == ["cancelled: not wanted"]


@pytest.mark.parametrize("parts", [{}, {"minutes": -1}, {"minutes": "5"}])
def test_extend_rejects_a_missing_or_invalid_duration(mq: EchoMQ, parts) -> None:
    seen: list[type[Exception]] = []

    @mq.job
    def work() -> None:
        with pytest.raises(InvalidInputError, match="extend"):
            current_job().extend(**parts)
        seen.append(InvalidInputError)

    work.enqueue()
    burst(mq)
    assert seen


def test_extended_deadline_is_capped_at_datetime_max(mq: EchoMQ) -> None:
    seen: list[datetime | None] = []

    @mq.job(timeout=timedelta(hours=1))
    async def work() -> None:
        job = current_job()
        for _ in range(40):
            job.extend(days=100_000)
        seen.append(job.deadline)

    work.enqueue()
    burst(mq)
    assert seen == [datetime.max.replace(tzinfo=UTC)]
