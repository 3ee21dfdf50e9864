"""Status text for a job's row in a list. The row already shows the due time, so unlike `why.py` this omits it."""

from __future__ import annotations

from datetime import datetime
from typing import Protocol

from echomq.app.inspect.why_waiting.reasons import Explanation, Reason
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


def short_why(job: JobView, why: Explanation) -> Explanation:
    """Return the reasons in `why` without the job's due time.

    If the job is not due yet, the reason with that time is dropped, or reduced to the job's wait or hours.
    """
    if job.state not in (State.SCHEDULED, State.PENDING) or (job.at_ms or 0) <= job.now_ms:
        return why
    reasons = [reason for reason in why.reasons if not reason.is_due_time]
    if job.waits:
        reasons.insert(0, Reason(wait_words(job.waits)))
    elif job.hours and not job.behind:
        reasons.insert(0, Reason(hours_wait_words(job.hours)))
    return Explanation(tuple(reasons))


def position_words(position: int, *, has_lane: bool) -> str:
    """Describe how many jobs of its lane are ahead of a job."""
    place = "in its lane" if has_lane else "among the jobs without a lane"
    return f"{position:,} ahead of it {place}" if position else f"next {place}"
