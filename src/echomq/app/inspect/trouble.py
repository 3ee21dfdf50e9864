"""When failures are more than a queue's usual few. For what keeps its jobs from starting, see `health`.

A queue is in trouble when ten or more of its jobs are retrying, or have died in the last five minutes.
"""

from __future__ import annotations

from typing import Final

from echomq.protocol.call import Plan
from echomq.protocol.errors import is_cancellation
from echomq.protocol.views import job_walk
from echomq.protocol.views.failing_jobs import FailingJobs
from echomq.protocol.views.job_view import Cut

_MANY: Final = 10
_RECENT_MINUTES: Final = 5
_BRIEF: Final = Cut(values=20, error=20)
"""Enough for the time of a death, and to tell a cancelled job, which is dead without having failed."""


def count_text(count: int, *, at_least: bool) -> str:
    """Write a count that may be too low as `200+`."""
    return f"{count:,}{'+' if at_least and count else ''}"


def trouble_in(queue: str, failing: FailingJobs, dead: int) -> Plan[str | None]:
    """Say how many jobs fail, if the queue is in trouble. Only its newest dead jobs are read."""
    died = 0
    if dead and failing.jobs + dead >= _MANY:
        newest = yield from job_walk.read(queue, "dead", count=_MANY, reverse=True, cut=_BRIEF)
        deaths = (job for _, job in newest.jobs if not is_cancellation(job.last_error))
        died = sum(job.now_ms - (job.dead_since_ms or 0) < _RECENT_MINUTES * 60_000 for job in deaths)
    if failing.jobs + died < _MANY:
        return None
    retrying = f"{count_text(failing.jobs, at_least=failing.at_least)} retrying"
    recently = f"{count_text(died, at_least=died == _MANY < dead)} died in the last {_RECENT_MINUTES} minutes"
    return ", ".join(text for text, count in ((retrying, failing.jobs), (recently, died)) if count)
