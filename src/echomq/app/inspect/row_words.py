"""What a row of a list says of a job. It gives the due time once, so these words leave it out, unlike `why.py`."""

from __future__ import annotations

from typing import Protocol

from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView


class _Counts(Protocol):
    """What a `JobView` and a `JobInfo` have in common."""

    @property
    def state(self) -> State: ...
    @property
    def attempt(self) -> int | None: ...
    @property
    def failures(self) -> int | None: ...


def state_word(job: _Counts) -> str:
    """Return a job's state, or `retrying` for a scheduled job whose next run begins another attempt."""
    is_retrying = job.state is State.SCHEDULED and 0 < (job.attempt or 0) <= (job.failures or 0)
    return "retrying" if is_retrying else job.state.value


def wait_words(entry: str) -> str:
    """Say what a job waits for, given an entry such as `signal:paid`."""
    kind, _, name = entry.partition(":")
    if kind == "sleep":
        return f"it sleeps ({name})"
    return f"it waits for the children of {name}" if kind == "gather" else f"it waits for {kind} {name}"


def short_why(job: JobView, why: str | None) -> str:
    """Return `why` without the due time, which is in the first reason of a job that is not due yet."""
    is_ahead = job.state is State.SCHEDULED and (job.at_ms or 0) > job.now_ms
    if not is_ahead or (job.behind and not job.waits):
        return why or ""
    first = [wait_words(job.waits)] if job.waits else []
    others = (why or "").split("; ")[1 + "".join(first).count("; ") :]
    return "; ".join(first + others)
