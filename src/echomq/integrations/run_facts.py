"""Facts about a job's run for tracers and error trackers: its waiting time, its failure and its span."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from typing import Final, TypeAlias
from weakref import WeakValueDictionary

from echomq.app.jobs.deciding_error import reported_error
from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.retry_snooze_discard import Cancelled, Snooze, Suspended
from echomq.protocol.errors import JobCancelledError

UseSpan: TypeAlias = Callable[[], AbstractContextManager[object]]

_spans: Final[WeakValueDictionary[str | None, UseSpan]] = WeakValueDictionary()


def keep_span(job: JobContext, use: UseSpan) -> None:
    """Store a function that makes the run's span current again, for `in_span_of`.

    The function lives as long as the run's `state`, which is kept until the run's outcome has been logged.
    """
    _spans[job.id] = job.state["echomq.span"] = use


def in_span_of(job_id: str | None) -> AbstractContextManager[object]:
    """Return a context manager that makes a job's span current again, or a no-op if this process lacks the span."""
    return _spans.get(job_id, nullcontext)()


def waited_s(job: JobContext) -> float | None:
    """Return how long ago the job was due, by this host's clock. None if that isn't known."""
    due = job.due
    return None if due is None else max(0.0, (datetime.now(UTC) - due).total_seconds())


def failure_of(job: JobContext, raised: BaseException | None) -> BaseException | None:
    """Return the error that a finished run failed with, or None if it did not fail.

    A snooze, a wait, a cancellation or a shutdown is not a failure.
    """
    if job.cancelled and (timeout := job.internal_timeout()) is not None:
        return timeout  # the worker failed the job with a timeout while it was still running
    if raised is None:
        return None
    deciding = job.internal_deciding_error(raised)
    kind = type(deciding)  # not isinstance(): an exception can override `__class__`
    if issubclass(kind, Snooze | Suspended | Cancelled | JobCancelledError):
        return None
    if issubclass(kind, asyncio.CancelledError) and job.internal_is_interruption(kind):
        return None
    return reported_error(raised, deciding)
