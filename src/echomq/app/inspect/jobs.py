"""`JobInfo`: what is known about a job."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final

from echomq.app.errors import ResultError
from echomq.app.inspect.overview import envelope_of, job_name
from echomq.app.inspect.search import Found, Query, Search
from echomq.app.inspect.server_memory import is_full
from echomq.app.inspect.why import why_job
from echomq.app.inspect.workers import WorkerInfo, workers_of
from echomq.app.payload.encoding import Envelope
from echomq.identity.times import instant
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.views import job_runs, lane_view, queue_view
from echomq.protocol.views.handle_view import progress_value
from echomq.protocol.views.job_details import Field, JobDetails, details
from echomq.protocol.views.lane_view import LaneView
from echomq.protocol.views.queue_view import JobView, QueueView, minted_ms

_LANES_PER_CALL: Final = 200


@dataclass(frozen=True, slots=True)
class AttemptInfo:
    """A failed attempt. `error` has no traceback, and is "stalled" if the worker was lost."""

    started: datetime | None
    finished: datetime | None
    worker: str | None
    error: str


@dataclass(frozen=True, slots=True)
class JobInfo:
    """A snapshot of a job. Datetimes are in UTC. None means unknown, or not applicable."""

    id: str
    queue: str
    state: State
    name: str | None = None
    args: tuple[Any, ...] | None = field(default=None, repr=False)
    """As plain JSON. None if a codec has encoded them, and in lists if the payload is over 4 kB."""
    kwargs: dict[str, Any] | None = field(default=None, repr=False)
    meta: dict[str, Any] | None = field(default=None, repr=False)
    lane: str | None = None
    """The lane's name, or its id if it has none."""
    enqueued: datetime | None = None
    due: datetime | None = None
    """When a scheduled job may start."""
    started: datetime | None = None
    finished: datetime | None = None
    worker: str | None = None
    progress: float | str | None = None
    error: str | None = None
    why: str | None = None
    """Why it waits, in words."""
    attempts: int | None = None
    failures: int | None = None
    stalled: int | None = None
    failed_attempts: tuple[AttemptInfo, ...] | None = field(default=None, repr=False)
    """The first and the latest 19, oldest first. None in lists."""
    result: Any = field(default=None, repr=False)


@dataclass(slots=True)
class _Surroundings:
    """What describing a job takes besides its row."""

    seen: QueueView | None = None
    lanes: dict[str, LaneView] = field(default_factory=dict)
    workers: list[WorkerInfo] = field(default_factory=list)
    server_full: bool = False


def running(queues: Sequence[str]) -> Plan[list[JobInfo]]:
    """List the active jobs, the longest running first."""
    found = yield from Search(queues, Query(("active",))).take()
    infos = yield from described([each for each in found if each.job.state is State.ACTIVE])
    return sorted(infos, key=lambda job: (job.started is None, job.started, job.id))


def described(found: Sequence[Found]) -> Plan[list[JobInfo]]:
    """Describe the jobs that a search has found."""
    by_queue: dict[str, list[JobView]] = {}
    for each in found:
        by_queue.setdefault(each.queue, []).append(each.job)
    read = yield from together(_surroundings(queue, jobs) for queue, jobs in by_queue.items())
    around = dict(zip(by_queue, read, strict=True))
    return [_info(each.queue, each.job, around[each.queue]) for each in found]


def job_info(queue: str, job_id: str, decode_result: Callable[[bytes], object]) -> Plan[JobInfo]:
    """Read everything about one job."""
    seen: JobDetails = yield details(queue, job_id, logs=1, children=1, whole=True)
    info = yield from info_of_details(queue, job_id, seen)
    return with_result(info, seen.result.value, decode_result) if info.state is State.COMPLETED else info


def with_result(info: JobInfo, stored: bytes, decode_result: Callable[[bytes], object]) -> JobInfo:
    """Describe a job as completed, with its result or why that cannot be read."""
    info = replace(info, state=State.COMPLETED)
    try:
        return replace(info, result=decode_result(stored))
    except ResultError as error:
        return replace(info, error=str(error))


def info_of_details(queue: str, job_id: str, seen: JobDetails) -> Plan[JobInfo]:
    """Describe a job that was read in full, except for its result."""
    state = State.COMPLETED if seen.state is State.ABSENT and seen.result_ms is not None else seen.state
    if not seen.row:
        return JobInfo(job_id, queue, state)
    payload = seen.row.get("payload", Field(0, b""))
    job = JobView(
        id=job_id,
        state=state,
        at_ms=seen.at_ms,
        payload_bytes=payload.size,
        payload=payload.value,
        attempts=seen.number("attempts") or 0,
        failures=seen.number("failures") or 0,
        stalled=seen.number("stalled") or 0,
        group=seen.text("group"),
        last_error=seen.text("last_error"),
        died_ms=seen.number("died_ms"),
        cancel=seen.text("cancel"),
        parent=seen.text("parent"),
        parent_queue=seen.text("parent_queue"),
        dedup=seen.text("dedup"),
        progress=progress_value(seen.text("progress"), number="progress_number" in seen.row),
        behind=seen.text("behind"),
        started=seen.text("started"),
    )
    info, runs = _info(queue, job, (yield from _surroundings(queue, [job]))), job_runs.runs(seen)
    if state is State.COMPLETED:
        info = replace(info, finished=instant(runs.finished_ms), lane=seen.text("lane") or info.lane)
    failed = (
        AttemptInfo(instant(run.started_ms), instant(run.failed_ms), run.worker, run.error) for run in runs.failed
    )
    return replace(info, failed_attempts=tuple(failed))


def _surroundings(queue: str, jobs: Sequence[JobView]) -> Plan[_Surroundings]:
    around = _Surroundings()
    groups = sorted({job.group for job in jobs if job.group and minted_ms(job.group) is not None})
    with suppress(ServerError):  # a job can be described even if another key of its queue is damaged
        for start in range(0, len(groups), _LANES_PER_CALL):
            lanes: tuple[LaneView, ...] = yield lane_view.lanes(queue, groups[start : start + _LANES_PER_CALL])
            around.lanes |= {lane.group: lane for lane in lanes}
        if any(job.state not in (State.DEAD, State.COMPLETED) for job in jobs):
            seen: QueueView = yield queue_view.queue(queue)
            around.seen = seen
            around.workers = yield from workers_of(queue, seen.now_ms)
            around.server_full = yield from is_full(keys(queue).base)
    return around


def _info(queue: str, job: JobView, around: _Surroundings) -> JobInfo:
    lane, seen = around.lanes.get(job.group or ""), around.seen
    read = envelope_of(job.payload)
    envelope = read if isinstance(read, Envelope) else None
    call = envelope if envelope is not None and envelope.codec is None else None
    waits = job.state not in (State.ACTIVE, State.DEAD, State.COMPLETED)
    started_ms, runner = job_runs.started(None if waits else job.started, job.attempts)
    holders = (worker.name for worker in around.workers if job.state is State.ACTIVE and job.id in worker.ids)
    return JobInfo(
        id=job.id,
        queue=queue,
        state=job.state,
        name=job_name(job),
        args=None if call is None else tuple(call.args),
        kwargs=None if call is None else call.kwargs,
        meta=None if envelope is None else envelope.meta or {},
        lane=lane.text if lane and lane.text else job.group,
        enqueued=instant(minted_ms(job.id)),
        due=instant(job.at_ms) if job.state is State.SCHEDULED else None,
        started=instant(started_ms),
        finished=instant(job.died_ms) if job.state is State.DEAD else None,
        worker=runner or next(holders, None),
        progress=job.progress,
        error=job.last_error,
        why=None if seen is None else why_job(job, seen, lane, around.workers, server_full=around.server_full),
        attempts=job.attempts,
        failures=job.failures,
        stalled=job.stalled,
    )
