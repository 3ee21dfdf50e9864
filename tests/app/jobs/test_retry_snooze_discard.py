"""The exceptions that choose a job's outcome, and which failures are retried."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from echomq import (
    Cancel,
    Cancelled,
    Discard,
    EchoMQ,
    InvalidInputError,
    Job,
    Retry,
    Snooze,
    State,
    Worker,
    metrics,
)
from echomq.errors import JobDefinitionError

HOUR_MS = 3_600_000


class TooManyError(ConnectionError):
    """A subclass, to test matching by base class."""


def once(mq: EchoMQ, raises: Callable[[], object], **options: Any) -> tuple[State, dict[str, str]]:
    """Return the state and row of a job that ran once and raised."""

    @mq.job(name="work", **{"backoff": [3_600]} | options)
    async def work() -> None:
        raises()

    job: Job[None] = work.enqueue()
    asyncio.run(Worker(mq, burst=True).serve())
    row = {key: value.decode() for key, value in mq.run(metrics.row(job.queue, job.id)).items()}
    return job.state(), row


def due_in_ms(mq: EchoMQ, queue: str) -> float:
    """How long until the next run, on the server's clock."""
    conn = mq.connection()
    seconds, micros = conn.execute("TIME")
    key = f"emq:{{{queue}}}:schedule"
    (job_id,) = conn.execute("ZRANGE", key, 0, -1)
    return float(conn.execute("ZSCORE", key, job_id)) - (int(seconds) * 1_000 + int(micros) // 1_000)


def raising(error: BaseException) -> Callable[[], object]:
    def work() -> None:
        raise error

    return work


# What a job raises


def test_discard_makes_the_job_dead_with_its_reason_after_one_attempt(mq: EchoMQ) -> None:
    state, row = once(mq, raising(Discard("no such customer")))
    assert (state, row["last_error"]) == (State.DEAD, "discarded: no such customer")
    assert row["failures"] == "1"


@pytest.mark.parametrize(
    ("error", "least", "most"),
    [
        (Retry(minutes=5), 240_000, 300_000),
        (Retry(after=timedelta(minutes=5)), 240_000, 300_000),
        (Retry("the gateway is closed", minutes=1, seconds=30), 60_000, 90_000),
        (Retry(), HOUR_MS - 60_000, HOUR_MS),
    ],
)
def test_raising_retry_uses_an_attempt_and_sets_the_delay(mq: EchoMQ, queue: str, error, least, most) -> None:
    state, row = once(mq, raising(error))
    assert (state, row["failures"]) == (State.SCHEDULED, "1")
    assert least < due_in_ms(mq, queue) <= most


def test_raising_retry_on_the_last_attempt_makes_the_job_dead(mq: EchoMQ) -> None:
    state, row = once(mq, raising(Retry("closed", minutes=5)), max_attempts=1)
    assert state is State.DEAD
    assert row["last_error"].startswith("Retry: closed\n")


def test_retry_with_zero_delay_reruns_immediately_until_max_attempts(mq: EchoMQ) -> None:
    state, row = once(mq, raising(Retry(after=timedelta(0))), max_attempts=4)
    assert (state, row["failures"]) == (State.DEAD, "4")


def test_retry_without_a_reason_records_the_original_exception(mq: EchoMQ) -> None:
    def work() -> None:
        try:
            raise TooManyError("429")
        except TooManyError:
            raise Retry(minutes=5)  # noqa: B904  (the point of the test)

    state, row = once(mq, work)
    assert state is State.SCHEDULED
    assert row["last_error"].startswith("TooManyError: 429\n")


def test_cancel_exception_is_an_alias_of_the_cancelled_exception(mq: EchoMQ) -> None:
    assert Cancel is Cancelled
    state, row = once(mq, raising(Cancel("the order is gone")))
    assert (state, row["last_error"]) == (State.DEAD, "cancelled: the order is gone")


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda: Retry(after="5"), "after must be a timedelta or a number"),
        (lambda: Retry(after=timedelta(1), minutes=5), "not both"),
        (lambda: Retry(timedelta(1)), "the reason of Retry must be str, not timedelta: .*after=timedelta"),
        (lambda: Discard(5), "the reason of Discard must be str"),
        (lambda: Cancel(5), "the reason of Cancelled must be str"),
    ],
)
def test_retry_discard_and_cancel_reject_invalid_arguments(make, why) -> None:
    with pytest.raises(InvalidInputError, match=why):
        make()


# Which failures are tried again


@pytest.mark.table
@pytest.mark.parametrize(
    ("options", "error", "state"),
    [
        ({"retry_on": ConnectionError}, ConnectionError("x"), State.SCHEDULED),
        ({"retry_on": ConnectionError}, TooManyError("x"), State.SCHEDULED),
        ({"retry_on": (ConnectionError, TimeoutError)}, TimeoutError("x"), State.SCHEDULED),
        ({"retry_on": ConnectionError}, ValueError("x"), State.DEAD),
        ({"retry_on": ConnectionError}, SystemExit(1), State.DEAD),
        ({"retry_on": ConnectionError}, Retry(minutes=1), State.SCHEDULED),
        ({"retry_on": ConnectionError}, Snooze(minutes=1), State.SCHEDULED),
        ({"discard_on": ValueError}, UnicodeError("x"), State.DEAD),
        ({"discard_on": ValueError}, KeyError("x"), State.SCHEDULED),
        ({"discard_on": BaseException}, Retry(minutes=1), State.SCHEDULED),
        ({"retry_on": ConnectionError, "discard_on": TooManyError}, TooManyError("x"), State.DEAD),
        ({"retry_on": ConnectionError, "discard_on": TooManyError}, ConnectionError("x"), State.SCHEDULED),
    ],
)
def test_retry_on_and_discard_on_select_which_exceptions_are_retried(mq: EchoMQ, options, error, state) -> None:
    found, row = once(mq, raising(error), **options)
    assert found is state
    if state is State.DEAD:
        assert row["last_error"].startswith(f"{type(error).__name__}: {error}")
        assert row["failures"] == "1"


def test_timed_out_job_is_not_retried_if_discard_on_includes_timeout_error(mq: EchoMQ) -> None:
    @mq.job(name="work", timeout=timedelta(milliseconds=10), discard_on=TimeoutError)
    async def work() -> None:
        await asyncio.Event().wait()

    job = work.enqueue()
    asyncio.run(Worker(mq, burst=True).serve())
    assert job.state() is State.DEAD


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"retry_on": "ConnectionError"}, "retry_on must be an exception class or a tuple of them, not 'Conn"),
        ({"retry_on": [ConnectionError]}, "retry_on must be an exception class"),
        ({"retry_on": ConnectionError("x")}, "retry_on must be an exception class"),
        (
            {"discard_on": (ValueError, int)},
            "discard_on must be an exception class or a tuple of them, not <class 'int'>",
        ),
        ({"retry_on": ()}, "retry_on is empty"),
        ({"retry_on": Snooze}, "cannot include Snooze"),
        ({"discard_on": Retry}, "cannot include Retry"),
        ({"retry_on": ValueError, "discard_on": ValueError}, "ValueError matches both"),
        ({"retry_on": UnicodeError, "discard_on": ValueError}, "UnicodeError matches both"),
        ({"retry_on": ValueError, "max_attempts": 1}, "retry_on has no effect with max_attempts=1"),
    ],
)
def test_invalid_retry_on_or_discard_on_is_rejected(mq: EchoMQ, options, why) -> None:
    with pytest.raises(JobDefinitionError, match=why):
        mq.job(**options)
