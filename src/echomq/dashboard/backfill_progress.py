"""Shows the progress of a schedule's backfills. It is not recorded, so it is derived from the remaining jobs."""

from __future__ import annotations

from typing import Final, NamedTuple

from echomq.app.inspect.jobs import info_of_row
from echomq.app.inspect.searching.search import Query, Search
from echomq.app.schedules.backfill import key_of, lane_of
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import below, link, moment, section, table
from echomq.identity.text import counted
from echomq.identity.times import instant
from echomq.protocol.call import Plan
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.verbs.lanes import lane_id
from echomq.protocol.views import lane_view
from echomq.protocol.views.job_view import JobView

_MAX_SCANNED: Final = 2_000
"""The maximum number of jobs to scan in each state."""
_SHOWN: Final = 20


class Progress(NamedTuple):
    """The progress of a schedule's backfills. Unless `is_exact`, the remaining and failed runs are lower bounds."""

    lane: str
    left: int
    running: int
    oldest_left_ms: int | None
    failed: list[JobView]
    is_exact: bool


def read(queue: str, name: str, definition: ScheduleDefinition) -> Plan[Progress | None]:
    """Read the progress of a schedule's backfills, or return None if they have no unfinished or dead jobs."""
    lane_name = lane_of(name, definition)
    (lane,) = yield from lane_view.lanes(queue, [definition.group or lane_id(lane_name)])
    # The server keeps a lane's name while the lane has any job, so a lane without a name has no backfill jobs.
    if lane.name is None and not definition.group:
        return None
    found: dict[str, list[JobView]] = {}
    is_exact = True
    for place in ("lane", "active", "scheduled", "dead"):
        # In a lane that only backfills use, every waiting job belongs to a backfill. The lane's depth then gives their
        # number, so only the first job needs to be read.
        needs_only_first = place == "lane" and not definition.group
        search = Search([queue], Query((place,), lane_ids=(lane.id,), reverse=place == "dead"))
        jobs = yield from search.take(scan=1 if needs_only_first else _MAX_SCANNED)
        found[place] = [job for job in jobs if job.dedup == key_of(name, job.slot_ms or 0)]
        is_exact &= needs_only_first or search.next is None
    failed = sorted(found.pop("dead"), key=lambda job: job.slot_ms or 0)
    slots = {job.slot_ms or 0 for jobs in found.values() for job in jobs}
    left = len(slots) + (0 if definition.group else max(lane.depth - 1, 0))
    progress = Progress(lane_name, left, len(found["active"]), min(slots, default=None), failed, is_exact)
    return progress if left or failed else None


def drawn(visit: Visit, queue: str, progress: Progress) -> Html:
    """Render the backfill section of the schedule's page."""
    at_least, oldest = "" if progress.is_exact else "At least ", instant(progress.oldest_left_ms)
    summary = html(
        '<p class="lead">{}{} left, {:,} running, {}.{}</p>',
        at_least,
        counted(progress.left, "run"),
        progress.running,
        link(visit.url("jobs", queue=queue, lane=progress.lane, state="dead"), f"{len(progress.failed):,} failed"),
        oldest and html(" The backfill has reached {}.", moment(oldest)),
    )
    rows = {
        job.id: [link(visit.url("job", queue=queue, id=job.id), moment(job.slot)) + below(job.cause)]
        for job in map(info_of_row, progress.failed[:_SHOWN])
    }
    failed = table("Failed runs", {"Failed run": "name"}, rows) if rows else Html()
    return section("Backfill", summary + failed, link(visit.url("lanes", queue=queue, lane=progress.lane), "Show lane"))
