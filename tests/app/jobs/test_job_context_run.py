"""What a run knows about itself: its worker, its times, and whether an error would be retried."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from echomq import Cancel, Discard, EchoMQ, Middleware, Retry, Snooze, State, current_job
from echomq.app.jobs import job_context
from support.apps import burst
from support.consumer_scene import until


class Foresight(Middleware):
    def __init__(self):
        self.said = []

    @contextmanager
    def around(self, job):
        try:
            yield
        except BaseException as error:
            self.said.append(job.will_retry(error))
            raise


@pytest.mark.table
@pytest.mark.parametrize(
    ("error", "options", "again"),
    [
        (KeyError(), {"max_attempts": 2}, True),
        (KeyError(), {"max_attempts": 1}, False),
        (KeyError(), {"max_attempts": 2, "discard_on": KeyError}, False),
        (KeyError(), {"max_attempts": 2, "retry_on": OSError}, False),
        (Retry("later"), {"max_attempts": 2, "retry_on": OSError}, True),
        (Retry("later"), {"max_attempts": 1}, False),
        (Snooze(3_600), {"max_attempts": 1}, True),
        (Discard("no"), {"max_attempts": 2}, False),
        (Cancel("no"), {"max_attempts": 2}, False),
        (asyncio.CancelledError(), {"max_attempts": 1}, False),
        (None, {"max_attempts": 2, "timeout": 0.01}, True),
        (None, {"max_attempts": 2, "timeout": 0.01, "discard_on": TimeoutError}, False),
    ],
)
@pytest.mark.usefixtures("patient_unwinding")
def test_will_retry_predicts_the_outcome_of_the_error(mq: EchoMQ, error, options, again) -> None:
    mq.middleware(foresight := Foresight())

    @mq.job(name="fails", backoff=3_600, **options)
    async def fails() -> None:
        if error is None:
            await asyncio.Event().wait()
        raise error

    job = fails.enqueue()
    burst(mq)
    assert (foresight.said, job.state()) == ([again], State.SCHEDULED if again else State.DEAD)


@pytest.mark.usefixtures("patient_unwinding")
async def test_will_retry_is_false_after_cancel_and_true_after_worker_shutdown(mq: EchoMQ, working) -> None:
    mq.middleware(foresight := Foresight())
    started = []

    @mq.job(name="waits")
    async def waits() -> None:
        started.append(current_job().id)
        await asyncio.Event().wait()

    async with working(grace=timedelta(0)):
        cancelled, handed_back = await waits.aenqueue(), await waits.options(max_attempts=1).aenqueue()
        await until(lambda: len(started) == 2)
        await cancelled.acancel()
        await until(lambda: foresight.said)
    assert foresight.said == [False, True]
    assert (await cancelled.astate(), await handed_back.astate()) == (State.DEAD, State.PENDING)


@pytest.mark.parametrize(("ahead_s", "attempts"), [(3_600, 1), (-3_600, 2)])
def test_will_retry_detects_a_timeout_independently_of_the_wall_clock(
    mq: EchoMQ, monkeypatch: pytest.MonkeyPatch, ahead_s: int, attempts: int
) -> None:
    monkeypatch.setattr(job_context, "time", SimpleNamespace(time=lambda: time.time() + ahead_s))
    said = []

    @mq.job(name="ends", max_attempts=attempts, timeout=0.01)
    async def ends() -> None:
        try:
            if ahead_s > 0:
                await asyncio.Event().wait()
            raise Discard("no")
        except BaseException as error:
            said.append(current_job().will_retry(error))
            raise

    job = ends.enqueue()
    burst(mq)
    assert (said, job.state()) == ([False], State.DEAD)


@pytest.mark.usefixtures("patient_unwinding")
async def test_job_handed_back_at_shutdown_is_requeued_even_if_it_raises(mq: EchoMQ, working) -> None:
    mq.middleware(foresight := Foresight())
    started, stopped = [], threading.Event()

    @mq.job(name="awaited", max_attempts=1)
    async def awaited() -> None:
        started.append(None)
        try:
            await asyncio.Event().wait()
        finally:
            raise KeyError

    @mq.job(name="plain", max_attempts=1)
    def plain() -> None:
        started.append(None)
        stopped.wait(60)
        raise KeyError

    async with working(grace=timedelta(0)):
        jobs = [await awaited.aenqueue(), await plain.aenqueue()]
        await until(lambda: len(started) == 2)
    stopped.set()
    await until(lambda: len(foresight.said) == 2)
    assert (foresight.said, [await job.astate() for job in jobs]) == ([True] * 2, [State.PENDING] * 2)


def test_current_job_exposes_its_worker_id_enqueue_time_and_due_time(mq: EchoMQ) -> None:
    seen = []

    @mq.job(name="twice", max_attempts=2, backoff=0, keep_info=True)
    def twice() -> None:
        job = current_job()
        seen.append((job.worker, job.enqueued, job.due))
        if job.attempt == 1:
            raise KeyError

    at = (datetime.now(UTC) + timedelta(hours=1)).replace(microsecond=0)
    job = twice.at(at).enqueue()
    job.promote()
    while len(seen) < 2:
        burst(mq)
    info = job.info()
    assert seen == [(info.failed_attempts[0].worker, info.enqueued, at), (info.worker, info.enqueued, None)]
