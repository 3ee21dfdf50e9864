"""What tracers and error trackers report of a run: how long it waited, and whether it failed."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

from echomq.app.jobs.job_context import JobContext, is_being_cancelled, timeout_of
from echomq.app.jobs.retry_snooze_discard import Cancelled, Snooze, Suspended, retry_in
from echomq.protocol.errors import JobCancelledError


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
    if issubclass(kind, asyncio.CancelledError) and is_being_cancelled():
        return None
    return raised if (again := retry_in(raised)) is None else again.about
