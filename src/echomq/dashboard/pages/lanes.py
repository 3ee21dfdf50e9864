"""The Lanes page: each lane's waiting jobs, its limits, and the active jobs that count against its limit."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.error_parts import headline
from echomq.app.inspect.jobs import JobInfo
from echomq.app.inspect.lanes import LaneInfo, lane_by_name_or_id, lanes
from echomq.app.inspect.overview import MANY_LANES
from echomq.app.schedules.backfill import BACKFILL_LANE
from echomq.dashboard import charts, page_parts, shared_reads
from echomq.dashboard.arguments import job_with_arguments
from echomq.dashboard.filters import filter_form
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import number, short
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable, one, together
from echomq.protocol.views import job_view, lane_view
from echomq.protocol.views.job_view import JobView

_MAX_ACTIVE_SHOWN: Final = 3
_COLUMNS: Final = {
    "Lane": "name",
    "Pending": "n",
    "Oldest": "n m",
    "Active": "n m",
    "Share of active jobs": "w",
    "Weight": "n m",
    "Actions": "acts",
}


def page(visit: Visit) -> Page:
    names, text = visit.chosen_queues(), visit.param("lane")
    queues = visit.read(("queues with lanes", visit.queue), lambda: of_readable([_if_in_use(name) for name in names]))
    large = frozenset(
        queue.name for queue in shared_reads.queues(visit) if queue.lanes_estimated and not visit.param("all")
    )
    wanted = text if large else ""
    all_lanes, active = visit.read(("lanes", visit.queue, large, wanted), lambda: _read(queues, large, wanted))
    form = filter_form(visit)
    paused = shared_reads.paused(visit)
    if not all_lanes and not large:
        why = "No lanes are in use. With one lane per customer, no customer waits behind another's backlog:"
        return Page("Lanes", form + page_parts.empty(why, 'send.options(lane="acme").enqueue("ada@example.org")'))
    part = text.casefold()
    found = (
        [lane for lane in all_lanes if text == lane.id or part in (lane.name or "").casefold()] if text else all_lanes
    )
    shown, pager = page_parts.paged(visit, found)
    holders: dict[tuple[str, str | None], list[JobInfo]] = {}
    for job in shared_reads.active(visit) if active else ():
        holders.setdefault((job.queue, job.lane), []).append(job)
    awaited = tuple((lane.queue, lane.waits_for) for lane in shown if lane.waits_for)
    blockers = visit.read(("lane blockers", awaited), lambda: _read_blockers(awaited)) if awaited else {}
    rows = {
        (lane.queue, lane.id): _row(
            visit,
            lane,
            holders.get((lane.queue, lane.name or lane.id), []),
            active,
            blockers.get(lane.waits_for or ""),
            paused,
        )
        for lane in shown
    }
    lead = html(
        '<p class="lead">{}, longest first. Each lane gets its turn, however many jobs are waiting in the others.</p>',
        counted(len(found), "lane"),
    )
    if large:
        explanation = (
            f"A queue with over {MANY_LANES:,} lanes is only partly listed. To find a lane, enter its full name."
        )
        lead = (
            page_parts.note(
                "This is a sample.", explanation, page_parts.link(visit.here(all=1), "Show all lanes"), bad=False
            )
            + lead
        )
    return Page("Lanes", lead + form + page_parts.table("Lanes", _COLUMNS, rows, "lanes") + pager)


def _if_in_use(queue: str) -> Plan[list[str]]:
    return [queue] if (yield lane_view.any_in_use(queue)) else []


def _sample_lanes(queue: str, wanted: str) -> Plan[list[LaneInfo]]:
    """Read the `wanted` lane, plus a sample of the lanes that are next in turn, paused or full."""
    ids = {lane.id for sample in (yield from lane_view.samples(queue, page_parts.ROWS)) for lane in sample.lanes}
    if wanted:
        ids.add((yield from lane_by_name_or_id(queue, wanted)).id)
    return (yield from lanes(queue, sorted(ids)))


def _read(queues: Sequence[str], large: frozenset[str], wanted: str) -> Plan[tuple[list[LaneInfo], int]]:
    found = yield from of_readable(
        [_sample_lanes(queue, wanted) if queue in large else lanes(queue) for queue in queues]
    )
    return sorted(found, key=lambda lane: (-lane.depth, -lane.active)), sum(lane.active for lane in found)


def _read_blockers(awaited: Sequence[tuple[str, str]]) -> Plan[dict[str, JobView]]:
    """Read the jobs that are blocking ordered lanes. `awaited` holds their (queue, job id) pairs."""
    found = yield from together(one(job_view.jobs(queue, [job_id])) for queue, job_id in awaited)
    return {job.id: job for (job,) in found}


def _row(
    visit: Visit,
    lane: LaneInfo,
    holders: Sequence[JobInfo],
    active: int,
    blocker: JobView | None,
    paused_queues: set[str],
) -> list[object]:
    name = lane.name or lane.id
    lane_params = {"queue": lane.queue, "lane": lane.id, "name": short(name)}

    def jobs(state: str) -> str:
        return visit.url("jobs", state=state, queue=lane.queue, lane=name)

    limit = None if lane.limit is None else f"{lane.limit:,}"
    settings = (_setting(name, "limit", limit, lane.limit_from), _setting(name, "rate", lane.rate, lane.rate_from))
    held = [
        html(
            "<small>running {}{}{}</small>",
            job_with_arguments(visit, job),
            job.worker and f" on {short(job.worker)}",
            job.started and html(", started {}", page_parts.relative(visit, job.started)),
        )
        for job in holders[:_MAX_ACTIVE_SHOWN]
    ]
    if more := holders[_MAX_ACTIVE_SHOWN:]:
        held.append(html("<small>{}</small>", page_parts.link(jobs("active"), f"and {len(more):,} more")))
    first = page_parts.button(
        visit, "Limit", name, "ask", "limit-lane", limit=_operator_value(lane.limit, lane.limit_from), **lane_params
    )
    # If a job is blocking an ordered lane, replace the Limit button with one that runs that job. Raising the limit
    # would only break the lane's order.
    if blocker is not None:
        key = page_parts.job_key(blocker)
        first = Html() if blocker.hours else page_parts.button(visit, "Run now", name, "act", "promote", job=key)
    return [
        html(
            '{} <span class="soft">in {}</span>{}{}{}{}{}',
            page_parts.link(jobs(""), short(name)),
            page_parts.queue_link(visit, lane.queue),
            page_parts.below("; ".join(filter(None, settings))),
            page_parts.below("its queue is paused" if lane.queue in paused_queues else None, "slow"),
            _blocked_note(visit, lane),
            page_parts.below(headline(blocker.last_error) if blocker and blocker.failures else None, "bad"),
            join(held),
        ),
        number(lane.depth, jobs("pending")),
        page_parts.duration(lane.oldest_age),
        html('{} <span class="soft">{}</span>', number(lane.active, jobs("active")), limit and f"of {limit}"),
        charts.share(lane.active, active, "the active jobs"),
        lane.weight or 1,
        first
        + page_parts.button(
            visit, "Rate", name, "ask", "rate-lane", rate=_operator_value(lane.rate, lane.rate_from), **lane_params
        )
        + page_parts.button(visit, "Pause for…", name, "ask", "pause_for-lane", **lane_params)
        + page_parts.pause_button(visit, "lane", name, paused=lane.paused, **lane_params),
    ]


def _setting(lane: str, label: str, value: str | None, source: str | None) -> str | None:
    """Describe a lane's effective limit or rate, and who set it."""
    if source is None:
        return None
    if value is None:
        return f"exempt from any {label}"
    sender = "by its backfill" if lane.startswith(BACKFILL_LANE) else "in code"
    return f"{label} {value} set {sender if source == 'code' else 'by an operator'}"


def _operator_value(value: object, source: str | None) -> object:
    """Return the value to prefill in a form: only a value that an operator set.

    Submitting a prefilled value from the code would silently turn it into an operator's override.
    """
    return value if source == "operator" else None


def _blocked_note(visit: Visit, lane: LaneInfo) -> Html:
    """Explain in one line why a lane is blocked. The name, limit and rate are omitted, since its row shows them."""
    if lane.opens is None:
        return page_parts.below(lane.why and ("paused" if lane.paused else "full, at its limit"), "slow")
    soon = lane.opens.timestamp() * 1_000 < visit.now_ms + 1_000
    when = "within 1s" if soon else page_parts.relative(visit, lane.opens)
    why: object = "paused" if lane.paused else "at its rate limit"
    if lane.waits_for:
        job = page_parts.link(visit.url("job", queue=lane.queue, id=lane.waits_for), lane.waits_for)
        why = html("ordered, waiting for {}", job)
    return html('<small class="slow">{}, resumes {}</small>', why, when)
