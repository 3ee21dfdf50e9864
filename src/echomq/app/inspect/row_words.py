"""Status text for a job's row in a list. The row already shows the due time, so unlike `why.py` this omits it."""

from __future__ import annotations

from datetime import datetime
from typing import Protocol

from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView


class _Info(Protocol):
    """The part of a `JobInfo` that is needed here."""

    @property
    def state(self) -> State: ...
    @property
    def attempt(self) -> int | None: ...
    @property
    def failures(self) -> int | None: ...
    @property
    def due(self) -> datetime | None: ...


def state_word(job: JobView | _Info) -> str:
    """Return a job's state, or `retrying` if the job is waiting for the time of its next attempt."""
    has_time = job.state is State.SCHEDULED or (job.due_ms if isinstance(job, JobView) else job.due) is not None
    is_retrying = has_time and 0 < (job.attempt or 0) <= (job.failures or 0)
    return "retrying" if is_retrying else job.state.value


def wait_words(entry: str) -> str:
    """Describe what a job waits for, given a memo entry such as `signal:paid`."""
    kind, _, name = entry.partition(":")
    if kind == "sleep":
        return f"it sleeps ({name})"
    return f"it waits for the children of {name}" if kind == "gather" else f"it waits for {kind} {name}"


def hours_wait_words(hours: str) -> str:
    return f"it is outside its hours ({hours})"


def short_why(job: JobView, why: str | None) -> str:
    """Return the reasons in `why` without the job's due time.

    If the job is not due yet, the first reason contains that time, so it is shortened or dropped.
    """
    is_ahead = job.state in (State.SCHEDULED, State.PENDING) and (job.at_ms or 0) > job.now_ms
    if not is_ahead or (job.behind and not job.waits):
        return why or ""
    first = [wait_words(job.waits)] if job.waits else [hours_wait_words(job.hours)] if job.hours else []
    others = (why or "").split("; ")[1 + "".join(first).count("; ") :]
    return "; ".join(first + others)
