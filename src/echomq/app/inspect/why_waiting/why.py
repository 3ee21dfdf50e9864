"""Find the reasons why a job, a lane or a queue is waiting. `reasons.py` renders them as text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from echomq.app.default_names import may_mean
from echomq.app.inspect.overview import Backlog, HoldReason, QueueOverview, job_name, lane_hold, queue_holds
from echomq.app.inspect.why_waiting.reasons import Explanation, Reason
from echomq.app.inspect.why_waiting.row_words import hours_wait_words, wait_words
from echomq.app.inspect.workers import WorkerInfo
from echomq.helpers.text import cut
from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.lane_view import LaneView
from echomq.protocol.views.queue_view import QueueSettings, QueueView, number
from echomq.times.milliseconds import format_duration, instant

WORKERS_STUCK: Final = "every slot of its workers is held by a thread that has timed out and still runs"
SERVER_FULL: Final = "the server is full (maxmemory), so it takes no new job and schedules cannot fire"

_LANE_STATES: Final[dict[HoldReason | None, tuple[str, str]]] = {
    HoldReason.LANE_PAUSED: ("is paused", "are paused"),
    HoldReason.LANE_TIMED_PAUSE: ("is paused", "are paused for a while"),
    HoldReason.LANE_LIMIT: ("is full", "are full"),
    HoldReason.LANE_RATE: ("has spent its rate", "have spent their rates"),
    HoldReason.LANE_RETRY: ("waits for a retry", "wait for a retry"),
    HoldReason.LANE_ORDER: ("waits for a delayed job", "wait for a delayed job"),
}


def why_job(
    job: JobView, seen: QueueView, lane: LaneView | None, workers: Sequence[WorkerInfo], *, server_full: bool
) -> Explanation:
    """Return why a job is not running. There is no reason if it is running or has ended."""
    if job.state is State.AWAITING_CHILDREN:
        delay_ms = number(job.options.get("in", "").encode())
        then = f", and it starts {format_duration(delay_ms)} after the last" if delay_ms else ""
        return _explanation([Reason(f"its children have not all ended{then}")], server_full=server_full)
    ahead = job.at_ms is not None and job.at_ms > seen.now_ms
    reasons: list[Reason] = []
    if job.state is State.ACTIVE and not ahead:
        reasons.append(Reason("its worker has stopped renewing the lease"))
    elif job.state is State.ACTIVE:
        problem = load_problem([job_name(job)], workers)  # an active job may be waiting for a job process
        return Explanation((Reason(problem),) if problem else ())
    elif job.state not in (State.PENDING, State.SCHEDULED):
        return Explanation()
    elif first := _own_reason(job, seen):
        reasons.append(first)
    reasons += map(Reason, _lasting_reasons(seen, [job], workers))
    outlasts = lane is not None and (lane.paused or lane.waits_for == job.id or (lane.opens_ms or 0) > (job.at_ms or 0))
    if lane is not None and (outlasts or not ahead) and (held := why_lane(lane, job.id)):
        reasons.append(held)
    if not ahead:
        reasons += map(Reason, _limit_reasons(seen))
    reasons = reasons or [Reason(_busy_reason(workers) or "it is waiting for its turn")]
    return _explanation(reasons, (job.behind, lane.waits_for if lane else None), server_full=server_full)


def _own_reason(job: JobView, seen: QueueView) -> Reason | None:
    """Return the job's own reason for waiting, such as its due time, as opposed to its lane's or its queue's."""
    if job.waits:
        due_ms = job.due_ms or None
        return Reason(wait_words(job.waits), due_ms, due_ms and due_ms - job.now_ms, is_due_time=True)
    if job.at_ms is None or job.at_ms <= seen.now_ms:
        return None
    if job.behind:
        return Reason(f"job {job.behind}, which has the same key, must end first")
    if job.hours:
        return _not_due(f"{hours_wait_words(job.hours)}, and not due", job.at_ms, seen)
    return _not_due("its retry is not due" if job.failures else "not due", job.at_ms, seen)


def why_lane(lane: LaneView, job_id: str | None = None) -> Reason | None:
    """Return why the lane is holding back its jobs, or the job `job_id`. Return None if it is not."""
    name = lane.name or lane.id
    if (why := lane_hold(lane)) is HoldReason.LANE_LIMIT:
        return Reason(f"lane {name} is full, at its limit of {lane.limit or 0:,}")
    if why in (HoldReason.LANE_RETRY, HoldReason.LANE_ORDER):
        if lane.waits_for == job_id:
            return Reason(f"lane {name} is ordered, and waits for it")
        job = f"{'the retry of ' if lane.waits_for_retry else ''}job {lane.waits_for}"
        return Reason(f"lane {name} is ordered, and waits for {job}", lane.opens_ms)
    if why is HoldReason.LANE_TIMED_PAUSE:
        return Reason(f"lane {name} is paused", lane.opens_ms)
    if why is HoldReason.LANE_RATE:
        rate = f" of {lane.rate[0]:,} in {format_duration(lane.rate[1])}" if lane.rate else ""
        return Reason(f"lane {name} has spent its rate{rate}", lane.opens_ms, connective=", until ")
    return Reason(f"lane {name} is paused") if why else None


def why_queue(overview: QueueOverview, next_jobs: Sequence[JobView], workers: Sequence[WorkerInfo]) -> Explanation:
    """Return why a queue's jobs are waiting or could not start."""
    seen, blocking_jobs = overview.seen, [schedule.job_id for schedule in overview.blocked_schedules]
    if not (overview.pending or overview.waits or seen.scheduled or seen.paused or seen.workers_stuck):
        return _explanation([], blocking_jobs, server_full=overview.server_full)
    reasons = [*map(Reason, _lasting_reasons(seen, next_jobs, workers))]
    if overview.lapsed_ms:
        reasons.append(Reason("a worker has stopped renewing its leases"))
    if overview.pending:
        reasons += map(Reason, _limit_reasons(seen))
    reasons += (_held_lanes(hold) for hold in overview.in_lanes if hold.why)
    if not overview.pending and seen.schedule_head_ms is not None and seen.schedule_head_ms > seen.now_ms:
        if instant(seen.schedule_head_ms):
            reasons.append(_not_due("the next job is not due", seen.schedule_head_ms, seen))
        else:
            reasons.append(Reason("its scheduled jobs wait without a time limit"))
    reasons = reasons or [Reason(_busy_reason(workers) or "jobs are waiting for their turn")]
    return _explanation(reasons, blocking_jobs, server_full=overview.server_full)


def unknown_names(names: Iterable[str | None], workers: Sequence[WorkerInfo]) -> list[str]:
    """Return the job names that no live worker knows. Return [] unless every live worker reports its job names."""
    known = [worker.jobs for worker in workers if worker.alive]
    if not known or None in known:
        return []
    known_names = {name for jobs in known for name in jobs or ()}  # a heartbeat doesn't list other import paths
    return [
        name
        for name in dict.fromkeys(names)
        if name and name not in known_names and not any(may_mean(name, own) for own in known_names)
    ]


def load_problem(names: Iterable[str | None], workers: Sequence[WorkerInfo]) -> str | None:
    """Return the load error if one of these jobs cannot run because no live worker could load its job process."""
    live = [worker for worker in workers if worker.alive]
    is_blocked = live and any(all(name in worker.cannot_run for worker in live) for name in names)
    return live[0].load_problem if is_blocked else None


def rate_text(limits: QueueSettings) -> str:
    """Format a rate as `100 in 1m`."""
    return f"{limits.rate:,} in {format_duration(limits.rate_period_ms)}" if limits.rate else "none"


def _explanation(reasons: list[Reason], blocking_jobs: Iterable[str | None] = (), *, server_full: bool) -> Explanation:
    reasons = [*reasons, Reason(SERVER_FULL)] if server_full else reasons
    return Explanation(tuple(reasons), frozenset(filter(None, blocking_jobs)))


def _held_lanes(hold: Backlog) -> Reason:
    (singular, plural), names = _LANE_STATES[hold.why], hold.names[:3]
    listed = ", ".join(cut(name, 60) for name in names)
    if hold.lanes == 1:
        connective = ", until " if hold.why is HoldReason.LANE_RATE else " until "
        return Reason(f"lane {listed} {singular}", hold.opens_ms, connective=connective)
    return Reason(f"{hold.lanes:,} lanes {plural} ({listed}{', ...' if hold.lanes > len(names) else ''})")


def _lasting_reasons(seen: QueueView, jobs: Sequence[JobView], workers: Sequence[WorkerInfo]) -> Iterator[str]:
    """Yield the reasons for waiting that persist until an operator acts."""
    if seen.paused:
        yield "the queue is paused"
    if not seen.workers_alive:
        yield "no worker is alive"
    if seen.workers_stuck:
        yield WORKERS_STUCK
    names = [job_name(job) for job in jobs]
    for name in unknown_names(names, workers):
        yield f"no worker knows the name {name:.200}"
    if problem := load_problem(names, workers):
        yield problem
    for declined in dict.fromkeys(name for name, job in zip(names, jobs, strict=True) if name and job.is_declined):
        if seen.workers_alive and not unknown_names([declined], workers) and not load_problem([declined], workers):
            yield f"a worker that cannot run {declined:.200} has left it to other workers"


def _limit_reasons(seen: QueueView) -> Iterator[str]:
    limits, holds = seen.settings, queue_holds(seen)
    if HoldReason.CEILING in holds:
        yield f"the queue is at its ceiling of {limits.ceiling:,}"
    if HoldReason.RATE in holds:
        yield f"the rate of {rate_text(limits)} is spent for {format_duration(seen.rate_whole_in_ms)} more"


def _busy_reason(workers: Sequence[WorkerInfo]) -> str | None:
    full = [
        0 < (worker.concurrency or 0) <= (worker.in_hand or 0) + worker.timed_out for worker in workers if worker.alive
    ]
    return "all workers are busy" if full and all(full) else None


def _not_due(text: str, at_ms: int, seen: QueueView) -> Reason:
    """Build a reason that ends at a due time. A time beyond the range of `datetime` is shown only as a duration."""
    return Reason(text, at_ms if instant(at_ms) else None, at_ms - seen.now_ms, " before ", is_due_time=True)
