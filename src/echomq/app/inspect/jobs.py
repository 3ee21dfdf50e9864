"""`JobInfo`: what is known about a job."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final

from echomq.app.errors import EnvelopeError, ResultError
from echomq.app.inspect.job_names import names_of
from echomq.app.inspect.overview import envelope_of, job_name
from echomq.app.inspect.queue_names import EVERY_QUEUE, Scope
from echomq.app.inspect.searching.search import Query, Search
from echomq.app.inspect.server_memory import is_full
from echomq.app.inspect.timeline import SpanInfo, timeline
from echomq.app.inspect.why_waiting.reasons import Explained, Explanation
from echomq.app.inspect.why_waiting.why import why_job
from echomq.app.inspect.workers import WorkerInfo, workers_of
from echomq.app.payload.encoding import Envelope, decode_body, local_slot
from echomq.app.payload.placeholders import placeholders_of
from echomq.app.payload.return_values import ReturnValue
from echomq.app.payload.user_codecs import Codecs
from echomq.helpers.text import cut, first_line
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import ServerError, cause_first, failed_children
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.views import lane_view, queue_view
from echomq.protocol.views.job_details import FailedAttempt, Field, JobDetails, details
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.lane_view import LaneView
from echomq.protocol.views.memo_view import Recorded, recorded
from echomq.protocol.views.queue_view import QueueView, minted_ms
from echomq.times.milliseconds import instant

_PLAIN: Final = ReturnValue("", None, Codecs(None), 0)


@dataclass(frozen=True, slots=True)
class AttemptInfo:
    """A failed attempt of a job."""

    started: datetime | None
    """When the attempt started."""
    finished: datetime | None
    """When the attempt ended."""
    worker: str | None
    """The name of the worker that ran the attempt."""
    error: str
    """Up to 500 characters of the error, without a traceback. It is `stalled` if the worker was lost."""
    error_class: str | None = None
    """The exception's class with its module, such as `builtins.KeyError`. None if the job raised nothing."""
    step: str | None = None
    """The name of the step in which the attempt failed."""


@dataclass(frozen=True, slots=True)
class StepInfo:
    """A step, cursor or wait recorded by a job that resumes."""

    name: str
    """The name that the job gave the step, cursor or wait."""
    kind: str
    """`"step"`, `"cursor"`, `"sleep"`, `"signal"` or `"gather"`."""
    at: datetime | None
    """When a step or a sleep ended, a cursor was last saved, a signal arrived or timed out, or a gather began."""


@dataclass(frozen=True, slots=True)
class JobInfo(Explained):
    """A snapshot of a job. Datetimes are in UTC, and None means unknown or not applicable.

    A completed job leaves only its result, unless it has `keep_info`.
    """

    id: str
    """The job's id."""
    queue: str
    """The job's queue."""
    state: State
    """The job's state."""
    name: str | None = None
    """The job's name."""
    args: tuple[Any, ...] | None = field(default=None, repr=False)
    """The positional arguments as plain JSON. Listings omit them above 4 kB. With a codec, use `info(decode=True)`."""
    kwargs: dict[str, Any] | None = field(default=None, repr=False)
    """The keyword arguments, like `args`."""
    meta: dict[str, Any] | None = field(default=None, repr=False)
    """The `meta` that the job was sent with. Listings omit it if the job is over 4 kB."""
    lane: str | None = None
    """The lane's name, or its id if it has no name."""
    enqueued: datetime | None = None
    """When the job was sent."""
    due: datetime | None = None
    """When the job may start, if it is scheduled, or is pending in an ordered lane that waits for it."""
    started: datetime | None = None
    """When the job's latest attempt started. This field and `worker` are set within 0.35 seconds of the start."""
    finished: datetime | None = None
    """When the job completed or died."""
    worker: str | None = None
    """The name of the worker that is running the job, or that ran it.

    It can be None for an active job, because a worker reports only 20 of its active jobs in each queue.
    """
    progress: float | str | None = None
    """The last progress that the job reported."""
    error: str | None = None
    """The job's last error, with the traceback."""
    why: str | None = None
    """Why the job is waiting, in words."""
    attempts: int | None = None
    """How often a worker has claimed the job, including after waits. For what `max_attempts` counts, see `attempt`."""
    failures: int | None = None
    """How many times the job has failed."""
    stalled: int | None = None
    """How many times the job has stalled, that is, lost its worker."""
    failed_attempts: tuple[AttemptInfo, ...] | None = field(default=None, repr=False)
    """The first failed attempt and the latest 19, oldest first, even from before a `retry()`. None in listings."""
    result: Any = field(default=None, repr=False)
    """The job's return value. Listings have it as plain JSON, unless it is over 4 kB or a codec has encoded it."""
    own_id: str | None = None
    """The id that the sender gave with `options(own_id=...)`."""
    priority: int | None = None
    """The job's priority, from -100 to 100."""
    steps: tuple[StepInfo, ...] | None = field(default=None, repr=False)
    """The steps, cursors and waits recorded by a job that resumes, oldest first. None in listings."""
    placeholders: tuple[tuple[int | str, str], ...] = field(default=(), repr=False)
    """The arguments that are filled with children's results, such as `(0, "results()")`. They are None in `args`."""
    attempt: int | None = None
    """The job's latest attempt number, as `max_attempts` counts, or 0. Waits, snoozes and stalls don't count."""
    waits_for: str | None = None
    """The current wait of a job that resumes, such as `"signal:paid"`, `"sleep:trial"` or `"gather:pack"`."""
    cause: str | None = None
    """The job's `error` in one line, prefixed with the step or the flow's job that failed. Listings omit the step."""
    timeline: tuple[SpanInfo, ...] | None = field(default=None, repr=False)
    """The job's waits, runs and steps in order, as far as they are recorded. None in listings and in eager mode."""
    slot: datetime | None = None
    """For a run of a schedule or of a backfill, its scheduled time, with the UTC offset of the schedule's zone."""


@dataclass(slots=True)
class _RelatedData:
    """The data, besides a job's row, that is needed to describe the job."""

    seen: QueueView | None = None
    lanes: dict[str, LaneView] = field(default_factory=dict)
    workers: list[WorkerInfo] = field(default_factory=list)
    server_full: bool = False
    child_names: dict[str, str | None] = field(default_factory=dict)
    """The names of the children that caused the described jobs to fail, by id."""


def running(queues: Sequence[str]) -> Plan[list[JobInfo]]:
    """List the active jobs, the longest running first."""
    found = yield from Search(queues, Query(("active",))).take()
    infos = yield from described([job for job in found if job.state is State.ACTIVE])
    return sorted(infos, key=lambda job: (job.started is None, job.started, job.id))


def described(found: Sequence[JobView]) -> Plan[list[JobInfo]]:
    """Describe the jobs that a search has found."""
    by_queue: dict[str, list[JobView]] = {}
    for job in found:
        by_queue.setdefault(job.queue, []).append(job)
    read = yield from together(_read_context(queue, jobs) for queue, jobs in by_queue.items())
    contexts = dict(zip(by_queue, read, strict=True))
    return [_info(job, contexts[job.queue]) for job in found]


def job_info(
    queue: str,
    job_id: str,
    decode_result: Callable[[bytes], object],
    codecs: Codecs | None = None,
    scope: Scope = EVERY_QUEUE,
) -> Plan[JobInfo]:
    """Read everything about one job. With `codecs`, also decode the arguments that a codec has encoded."""
    seen: JobDetails = yield details(queue, job_id, logs=1, children=1, whole=True)
    info = with_arguments((yield from info_of_details(seen, scope)), seen.job.payload, codecs)
    return with_result(info, seen.result.value, decode_result) if info.state is State.COMPLETED else info


def with_arguments(info: JobInfo, payload: bytes, codecs: Codecs | None) -> JobInfo:
    """Add the arguments that a codec has encoded. Raises `EnvelopeError` if `codecs` cannot read them."""
    if codecs is None or not isinstance(envelope := envelope_of(payload), Envelope) or envelope.codec is None:
        return info
    if (codec := codecs.get(envelope.codec)) is None:
        raise EnvelopeError(
            f"the arguments of {info.id} need the codec {cut(envelope.codec)!r}; this app has {codecs.known()}"
        )
    call = decode_body(envelope, codec)
    return replace(info, args=tuple(call.args), kwargs=call.kwargs)


def with_result(info: JobInfo, stored: bytes, decode_result: Callable[[bytes], object]) -> JobInfo:
    """Describe a job as completed, with its result, or with the error if the result cannot be decoded."""
    info = replace(info, state=State.COMPLETED)
    try:
        return replace(info, result=decode_result(stored))
    except ResultError as error:
        return replace(info, error=str(error))


def info_of_details(
    seen: JobDetails, scope: Scope = EVERY_QUEUE, entries: Sequence[Recorded] | None = None
) -> Plan[JobInfo]:
    """Describe a job that was read in full, except for its result. Passing the `entries` of its memo saves calls."""
    job = seen.job
    if not seen.row:
        return JobInfo(job.id, job.queue, job.state)
    info = _info(job, (yield from _read_context(job.queue, [job], scope)))
    why = info.internal_explanation
    entries = (yield from recorded(seen)) if entries is None else entries
    failed = tuple(map(_attempt_info, seen.attempts))
    # Name the step that failed only if the job's error comes from its last attempt. It doesn't if the job has since
    # been cancelled or has expired.
    if failed and failed[-1].step and (job.last_error or "").lstrip().startswith(first_line(failed[-1].error)):
        info = replace(info, cause=f"failed in step {failed[-1].step}: {info.cause}")
    steps = tuple(StepInfo(entry.name, entry.kind, instant(entry.at_ms)) for entry in entries)
    return replace(info, failed_attempts=failed, steps=steps, timeline=timeline(seen, entries)).internal_attach(why)


def max_attempts_of(payload: Field | None, functions: Mapping[str, Any]) -> int | None:
    """Return the `max_attempts` that a job was sent with, or else its function's. Return None if neither is known."""
    envelope = payload and envelope_of(payload.value)
    if not isinstance(envelope, Envelope) or envelope.forward is not None:
        return None
    function = functions.get(envelope.job)
    return envelope.max_attempts or (None if function is None else function.defaults.max_attempts)


def info_of_row(job: JobView) -> JobInfo:
    """Describe a job from its row alone: without `why`, and without the name of its lane."""
    return _info(job, _RelatedData())


def _attempt_info(run: FailedAttempt) -> AttemptInfo:
    times, step = (instant(run.started_ms), instant(run.failed_ms)), run.step.name if run.step else None
    return AttemptInfo(*times, run.worker, run.error, run.error_class, step)


def _read_context(queue: str, jobs: Sequence[JobView], scope: Scope | None = None) -> Plan[_RelatedData]:
    """Read the data needed to describe these jobs. Without a `scope`, failed children are sought only in `queue`."""
    context = _RelatedData()
    lane_ids = sorted({job.lane_id for job in jobs if job.lane_id and minted_ms(job.lane_id) is not None})
    with suppress(ServerError):  # a job can be described even if another key of its queue is damaged
        context.lanes = {lane.id: lane for lane in (yield from lane_view.lanes(queue, lane_ids))}
        children = {child for job in jobs for child in failed_children(job.last_error)[-1:]}
        context.child_names = yield from names_of(children, queue, scope)
        if any(job.state not in (State.DEAD, State.COMPLETED) for job in jobs):
            seen: QueueView = yield queue_view.queue(queue)
            context.seen = seen
            context.workers = yield from workers_of(queue, seen.now_ms)
            context.server_full = yield from is_full(keys(queue).base)
    return context


def _info(job: JobView, context: _RelatedData) -> JobInfo:
    lane, seen = context.lanes.get(job.lane_id or ""), context.seen
    read = envelope_of(job.payload)
    envelope = read if isinstance(read, Envelope) else None
    call = envelope if envelope is not None and envelope.codec is None else None
    child_name = next(map(context.child_names.get, failed_children(job.last_error)[-1:]), None)
    holders = (worker.name for worker in context.workers if job.state is State.ACTIVE and job.id in worker.ids)
    why = Explanation() if seen is None else why_job(job, seen, lane, context.workers, server_full=context.server_full)
    return JobInfo(
        id=job.id,
        queue=job.queue,
        state=job.state,
        name=job_name(job),
        args=None if call is None else tuple(call.args),
        kwargs=None if call is None else call.kwargs,
        meta=None if envelope is None else envelope.meta or {},
        lane=job.lane_name or (lane.name if lane and lane.name else job.lane_id),
        enqueued=instant(job.created_ms),
        due=instant(job.due_ms),
        started=instant(job.started_ms),
        finished=instant(job.died_ms if job.state is State.DEAD else job.finished_ms),
        worker=job.worker or next(holders, None),
        progress=job.progress,
        error=job.last_error,
        why=why.with_utc,
        attempts=job.attempts,
        failures=job.failures,
        stalled=job.stalled,
        result=_PLAIN.plain(job.result) if len(job.result) == job.result_bytes else None,
        own_id=job.own_id,
        priority=job.priority,
        placeholders=() if envelope is None else placeholders_of(envelope),
        attempt=job.attempt,
        waits_for=job.waits,
        slot=None if job.slot_ms is None else local_slot(job.slot_ms, job.slot_offset_ms),
        cause=first_line(cause_first(job.last_error, child_name)) if job.last_error else None,
    ).internal_attach(why)
