"""Finds schedules that will send a job that none of their queue's live workers knows, without reading all schedules.

It reads those that are due next, and those that a worker has named in its heartbeat, after scanning all at its start.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.overview import QueueOverview
from echomq.app.inspect.why_waiting.why import unknown_names
from echomq.app.inspect.workers import WorkerInfo, unknown_scheduled, workers_of
from echomq.app.payload.encoding import name_in
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.stored_schedules import SchedulePlace, StoredSchedule, read
from echomq.protocol.views.schedule_view import one_schedule, schedule_page

_DUE_NEXT: Final = 100
"""How many schedules are read of those with a plain interval, and how many of the others."""


def stranded_schedules(overview: QueueOverview) -> Plan[dict[str, str]]:
    """Map each job that no live worker knows to the name of a schedule that will send it. A paused queue sends none."""
    queue = overview.queue
    if overview.seen.paused or not overview.seen.schedules:
        return {}
    reports = yield from or_refusal(unknown_scheduled(queue))
    if isinstance(reports, ServerError) or not reports:
        return {}
    workers = yield from workers_of(queue, overview.seen.now_ms)
    named = {job: names for jobs, _ in reports for job, names in jobs.items()}
    reads = [schedule_page(queue, cron=cron, count=_DUE_NEXT, brief=True) for cron in (False, True)]
    for job in unknown_names(named, workers):
        reads += [one_schedule(queue, name, cron=cron) for name in named[job] for cron in (False, True)]
    views = [view for page in (yield from together(map(one, reads))) for view in page.recurrences]
    sent = {name_in(view.template, view.template_bytes): view.name for view in views if view.next_ms is not None}
    # A worker that imports jobs on demand lacks a job only if it has tried to import it.
    tried = [jobs for jobs, imports_on_demand in reports if imports_on_demand]
    unknown = {job: sent[job] for job in unknown_names(sent, workers) if all(job in jobs for jobs in tried)}
    rest = yield from together(_will_rest(SchedulePlace(queue, name), workers) for name in unknown.values())
    return {job: name for (job, name), rests in zip(unknown.items(), rest, strict=True) if job in named or not rests}


def _will_rest(place: SchedulePlace, workers: Sequence[WorkerInfo]) -> Plan[bool]:
    """Whether another version of a live worker's program has declared a schedule, as a canary does.

    That worker stops the schedule when it is due, unless it has already found it at its start and left it running.
    """
    stored: StoredSchedule | None = yield read(place)
    jobs = list(stored.origin.jobs) if stored and stored.owner else []
    return unknown_names(jobs, workers) != jobs
