"""The outcomes of a schedule's most recent runs."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from echomq.app.inspect.jobs import JobInfo, info_of_details
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.replies import State
from echomq.protocol.views import job_view
from echomq.protocol.views.job_details import details
from echomq.protocol.views.queue_view import minted_ms
from echomq.times.milliseconds import instant


def last_runs(queue: str, ids: Iterable[str | None]) -> Plan[list[JobInfo]]:
    """Describe the runs with these ids, without their results. If a run's record is gone, take its time from its id."""
    return together(_run(queue, job_id) for job_id in ids if job_id and job_id.startswith("JOB") and minted_ms(job_id))


def _run(queue: str, job_id: str) -> Plan[JobInfo]:
    info = yield from info_of_details((yield details(queue, job_id, logs=1, children=1)))
    return replace(info, enqueued=instant(minted_ms(job_id))).internal_attach(info.internal_explanation)


def died_or_retrying(queue: str, job_id: str) -> Plan[tuple[bool, bool]]:
    """Return whether a run is dead, and whether it is retrying. Both are False if the run cannot be read."""
    found = yield from or_refusal(one(job_view.jobs(queue, [job_id], job_view.Cut(20, 0))))
    if isinstance(found, ServerError):
        return False, False
    (run,) = found
    is_under_way = run.state in (State.SCHEDULED, State.PENDING, State.ACTIVE)
    return run.state is State.DEAD, is_under_way and run.failures > 0 and not run.waits
