"""What tracers and error trackers report of a run: how long it waited, whether it failed, and in which span."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from typing import Final, TypeAlias
from weakref import WeakValueDictionary

from echomq.app.jobs.job_context import JobContext, is_interruption, timeout_of
from echomq.app.jobs.retry_snooze_discard import Cancelled, Snooze, Suspended, retry_in
from echomq.protocol.errors import JobCancelledError

UseSpan: TypeAlias = Callable[[], AbstractContextManager[object]]

_spans: Final[WeakValueDictionary[str | None, UseSpan]] = WeakValueDictionary()


def keep_span(job: JobContext, use: UseSpan) -> None:
    """Keep a way back into a run's span. It lasts as long as the run's state, which is until its end is logged."""
    _spans[job.id] = job.state["echomq.span"] = use


def in_span_of(job_id: str | None) -> AbstractContextManager[object]:
    """Make the span of a job's run the current one again, if it has run in this process with a span."""
    return _spans.get(job_id, nullcontext)()


def waited_s(job: JobContext) -> float | None:
    """Return how long ago the job was due, by this host's clock. None if that isn't known."""
    due = job.due
    return None if due is None else max(0.0, (datetime.now(UTC) - due).total_seconds())


def failure_of(job: JobContext, raised: BaseException | None) -> BaseException | None:
    """Return the error that a run which has just ended failed with. A snooze, wait, cancel or shutdown is none."""
    if job.cancelled and (late := timeout_of(job)) is not None:
        return late  # the worker has failed it while it still ran
    kind = type(raised)  # not isinstance(): an exception can override `__class__`
    if raised is None or issubclass(kind, Snooze | Suspended | Cancelled | JobCancelledError):
        return None
    if issubclass(kind, asyncio.CancelledError) and is_interruption(job, kind):
        return None
    return raised if (again := retry_in(raised)) is None else again.about
