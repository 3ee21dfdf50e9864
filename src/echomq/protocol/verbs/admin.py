"""The operator's verbs (protocol §7): pause, drain, remove, reprocess, settings, progress, logs, cancel."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from echomq.helpers.text import cut_to
from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.cluster_nodes import repeat_if_moved
from echomq.protocol.composition import mapped
from echomq.protocol.errors import InvalidInputError, StateError, as_cancellation
from echomq.protocol.keys import keys
from echomq.protocol.limits import MAX_LOG_LINE, MAX_LOG_LINES, MAX_TEXT
from echomq.protocol.replies import as_bytes, as_done, as_flag, as_int, as_list, as_text, text_of
from echomq.protocol.scanning import DELETE_STEP, repeat_until_empty, scan
from echomq.protocol.scripts import script
from echomq.protocol.validation import (
    MAX_PERIOD_MS,
    check_job,
    encoded,
    error_of,
    integer,
    milliseconds,
    name_of,
    payload_of,
)
from echomq.protocol.verbs.flow_notices import deliver_outbox
from echomq.protocol.verbs.flows import finish_interrupted

__all__ = [
    "KEEP_LINES",
    "Cancellation",
    "add_log",
    "cancel_job",
    "drain",
    "gate",
    "is_paused",
    "logs",
    "obliterate",
    "pause_queue",
    "rate_ttl",
    "remove_job",
    "reprocess_job",
    "resume_queue",
    "retain",
    "set_ceiling",
    "set_rate",
    "set_retention",
    "update_data",
    "update_progress",
]

_RESUME = script("resume_queue")
_SETTINGS = script("settings")
_DRAIN = script("drain")
_OBLITERATE = script("obliterate")
_OBLITERATE_REST = script("obliterate_rest")
_UPDATE_DATA = script("update_data")
_UPDATE_PROGRESS = script("update_progress")
_ADD_LOG = script("add_log")
_REMOVE = script("remove")
_REPROCESS = script("reprocess")
_CHECK_CEILING = script("check_ceiling")
_RATE_TTL = script("rate_ttl")
_CANCEL = script("cancel_job")
_TRIM_DEAD = script("trim_dead")
_PURGE_DEAD = script("purge_dead")

_PARENTS_FIRST: Final = 2
"""The reply of `obliterate.lua` when it can't delete the queue yet, because parents in other queues depend on it.

The queue's notices must first be delivered, and its unfinished flows added.
"""

KEEP_LINES: Final = 1_000
"""How many lines of a job's log are kept by default."""

BURIED: Final = b"buried"
"""The cancel script's reply when it has made the job dead. For a job that was already dead, the reply is `dead`."""


class Cancellation(StrEnum):
    """The outcome of a cancel request."""

    DEAD = "dead"
    """The job was waiting or already dead, and is dead now."""
    REQUESTED = "requested"
    """The job is running, and has been asked to stop."""
    GONE = "gone"
    """The job has completed or was removed."""


def _set(queue: str, verb: str, **fields: int | None) -> Call[None]:
    args: list[Arg] = []
    for field, value in fields.items():
        args += (field, "" if value is None else value)
    return Call(verb, (keys(queue).meta,), tuple(args), as_done, _SETTINGS, subject=queue)


def at_once(changes: Sequence[Call[None]]) -> Call[None]:
    """Join calls that change the settings of one queue."""
    args = tuple(arg for change in changes for arg in change.args)
    return Call("change settings", changes[0].keys, args, as_done, _SETTINGS, subject=changes[0].subject)


def pause_queue(queue: str) -> Call[None]:
    """Stop all claims until `resume_queue`. Enqueues and active jobs continue."""
    return _set(queue, "pause queue", paused=1)


def resume_queue(queue: str) -> Call[None]:
    """Allow claims again."""
    return Call("resume queue", (keys(queue).meta,), (), as_done, _RESUME, subject=queue)


def is_paused(queue: str) -> Call[bool]:
    """Return whether the queue is paused."""
    return Call("is paused", (keys(queue).meta,), ("paused",), as_flag, command="HEXISTS", subject=queue)


def set_ceiling(queue: str, n: int | None) -> Call[None]:
    """Allow at most `n` active jobs across all workers. None removes the limit."""
    return _set(queue, "set ceiling", concurrency=None if n is None else integer("ceiling", n, least=1))


def set_rate(queue: str, n: int | None, *, period_ms: int | None = None) -> Call[None]:
    """Allow at most `n` claims per `period_ms` (1 to 2^46). None removes the limit.

    A window opens with its first claim, on the server's clock.
    """
    if n is None:
        return _set(queue, "set rate", max=None, period_ms=None)
    if period_ms is None:
        raise InvalidInputError(
            "a rate limit needs period_ms, the number of milliseconds in which n claims are allowed"
        )
    return _set(
        queue,
        "set rate",
        max=integer("n", n, least=1),
        period_ms=integer("period_ms", period_ms, least=1, most=MAX_PERIOD_MS),
    )


def set_retention(queue: str, *, dead_max: int | None, dead_age_ms: int | None, default: bool = False) -> Call[None]:
    """Set how many dead jobs are kept and for how long; None means no limit. The pump applies this with `retain`.

    With `default` and no limit, cancelled and expired jobs are kept for 30 days, as in a queue that was never set.
    """
    return _set(
        queue,
        "set retention",
        dead_max=None if dead_max is None else integer("dead_max", dead_max, least=0),
        dead_age_ms=None if dead_age_ms is None else milliseconds("dead_age_ms", dead_age_ms),
        dead_forever=1 if dead_max is None and dead_age_ms is None and not default else None,
    )


def set_completed_max(queue: str, n: int | None) -> Call[None]:
    """List at most `n` completed jobs; None means no limit. Their results stay."""
    return _set(queue, "set retention", completed_max=None if n is None else integer("keep_completed", n, least=0))


class RetentionStep(NamedTuple):
    """The reply to `retention_step`."""

    purged: int
    after: str
    """The value of `after` for the next step, or "" at the end of the dead jobs."""
    trimmed: int
    """How many entries were removed from the list of completed jobs, and how many lanes' lists of starts."""
    has_spared: bool
    """Whether `spares_owed` may have kept jobs beyond a limit."""
    chosen: Sequence[Arg]
    """The ids of the next jobs to delete. Passing them to the next step saves it the search for them."""
    examined: int
    """How many jobs the default retention has read. If it is 0, that has nothing left to do."""
    in_flows: Sequence[str]
    """The jobs that the default retention would have deleted, but that belong to flows."""


def _decode_retention(reply: Reply) -> RetentionStep:
    purged, after, trimmed, has_spared, chosen, examined, in_flows = as_list(reply)
    ids, flow_ids = [*map(as_bytes, as_list(chosen))], [*map(as_text, as_list(in_flows))]
    return RetentionStep(
        as_int(purged), as_text(after), as_int(trimmed), as_flag(has_spared), ids, as_int(examined), flow_ids
    )


def retain(queue: str, *, after: str = "", budget: int = DELETE_STEP) -> Call[tuple[int, str]]:
    """Delete one batch of dead jobs that exceed the retention limits.

    Return how many were deleted, and the value of `after` for the next call, or "" if done.
    """
    return mapped(retention_step(queue, after=after, budget=budget), lambda step: (step.purged, step.after))


def retention_step(
    queue: str, *, after: str, budget: int, chosen: Sequence[Arg] = (), spares_owed: bool = False
) -> Call[RetentionStep]:
    """Like `retain`, but with a fuller reply.

    `spares_owed` keeps the jobs that died since the oldest one whose callback has yet to be enqueued.
    """
    k = keys(queue)
    args = (after and check_job(after), integer("budget", budget, least=1, most=10_000), int(spares_owed), *chosen)
    return Call("retain", (k.dead, k.meta), args, _decode_retention, _TRIM_DEAD, subject=queue)


def drain(queue: str, *, scheduled: bool = False, budget: int = DELETE_STEP) -> Plan[int]:
    """Delete pending jobs without a lane, and optionally scheduled jobs. Return how many.

    Active jobs, lanes and schedules stay. A drained child of a flow counts as dead under its policy, and a parent
    released by that is drained too. `budget` limits the jobs per call.
    """
    k = keys(queue)
    names = (k.pending, k.pending, k.schedule) if scheduled else (k.pending, k.pending)
    most = integer("budget", budget, least=1, most=100_000)
    return repeat_until_empty(Call("drain", names, (most,), as_int, _DRAIN, subject=queue), most)


def obliterate(queue: str, *, force: bool = False, budget: int = DELETE_STEP, unreachable: bool = True) -> Plan[None]:
    """Delete every key of a paused queue. Raises `StateError` unless it is paused and, without `force`, idle.

    `budget` limits the work per call. `unreachable` also scans for keys that no set points to: parents waiting for
    children in other queues, subkeys of finished parents, stored results and orphaned deduplication keys. The pause is
    removed last, so an interrupted plan can be run again. Live workers register again with their next heartbeat.

    Parents in other queues get their undelivered notices, and count each deleted child as dead. If a parent cannot be
    notified, this raises the error from the parent's server and keeps the notice.
    """
    k = keys(queue)
    use = "force" if force else ""
    most = integer("budget", budget, least=1, most=100_000)

    def step(hold: str) -> Call[int]:
        return Call("obliterate", (k.meta, k.pending), (use, most, hold), as_int, _OBLITERATE, subject=queue)

    def delete_unreachable() -> Plan[None]:
        kept = (k.meta.encode(), k.stream("").encode())
        cursor = None
        while cursor != b"0":
            cursor, found = yield scan(k, "*", cursor)
            names = [key[len(k.base.encode()) :] for key in found if not key.startswith(kept)]
            for start in range(0, len(names), most):
                args = (use, *names[start : start + most])
                yield Call("obliterate", (k.meta,), args, as_int, _OBLITERATE_REST, subject=queue)

    def delete_reachable(hold: str) -> Plan[None]:
        while more := (yield step(hold)):
            if more == _PARENTS_FIRST:
                yield from _notify_remote_parents(queue)

    def plan() -> Plan[None]:
        if unreachable:
            yield from delete_reachable("hold")
            yield from repeat_if_moved(k.base, delete_unreachable)
        yield from delete_reachable("")

    return plan()


def _notify_remote_parents(queue: str) -> Plan[None]:
    """Finish adding the queue's flows and deliver its notices, so that no parent in another queue waits forever."""
    with suppress(StateError, msgspec.DecodeError):  # ignore a flow that cannot be finished: its backup is dropped
        yield from finish_interrupted(queue)
    if refusal := (yield from deliver_outbox(queue)):
        refusal.add_note(
            f"queue {queue} was only partly deleted: it will keep a child job's outcome for this parent until the "
            "error is fixed"
        )
        raise refusal


def update_data(queue: str, job_id: str, payload: bytes | str) -> Call[bool]:
    """Replace a job's payload. Return False if the job has no row."""
    names = (keys(queue).job(check_job(job_id)),)
    return Call("update payload", names, (payload_of(payload),), as_flag, _UPDATE_DATA, subject=job_id)


def _text(what: str, value: str, limit: int) -> bytes:
    if not isinstance(value, str):
        raise InvalidInputError(f"{what} must be a string, not {type(value).__name__}: {value!r:.200}")
    return encoded(what, cut_to(value, limit))


def update_progress(queue: str, job_id: str, value: str, *, number: bool = False) -> Call[bool]:
    """Store and publish a job's progress. Return False if the job has no row.

    `value` is truncated at 65,536 characters, and `number` marks it as numeric.
    """
    k = keys(queue)
    args: tuple[Arg, ...] = (_text("progress", value, MAX_TEXT), job_id, k.base, *(("1",) if number else ()))
    return Call("progress", (k.job(check_job(job_id)),), args, as_flag, _UPDATE_PROGRESS, subject=job_id)


def add_log(queue: str, job_id: str, line: str, *, keep: int | None = None) -> Call[int | None]:
    """Append to a job's log, keeping the newest `keep` lines. Return the line count, or None if it has no row.

    At most 100,000 lines are kept, and a line is cut at 16,384 characters.
    """
    row = keys(queue).job(check_job(job_id))

    def decode(reply: Reply) -> int | None:
        lines = as_int(reply)
        return lines if lines >= 0 else None

    most = MAX_LOG_LINES if keep is None else min(integer("keep", keep, least=1), MAX_LOG_LINES)
    args = (_text("a log line", line, MAX_LOG_LINE), most)
    return Call("add log", (row, keys(queue).subkey(job_id, "logs")), args, decode, _ADD_LOG, subject=job_id)


def _lines(reply: Reply) -> tuple[str, ...]:
    return tuple(map(text_of, as_list(reply)))


def logs(queue: str, job_id: str) -> Call[tuple[str, ...]]:
    """A job's log, oldest line first."""
    name = keys(queue).subkey(check_job(job_id), "logs")
    return Call("logs", (name,), (0, -1), _lines, command="LRANGE", subject=job_id)


def remove_job(queue: str, job_id: str, *, dedup: str = "") -> Call[bool]:
    """Delete a job in any state. Return False if it has no row; raise `LockedError` if a worker has locked it.

    Our workers lock a job after about 250 ms and renew the lock with the lease. The job's own deduplication key is
    always freed; `dedup` names another key to free if it points to this job.
    """
    k = keys(queue)
    key = "" if dedup == "" else name_of("deduplication key", dedup)
    names = (k.job(check_job(job_id)), k.pending, k.active, k.schedule, k.dead, k.dedup(key))
    args = (job_id, key)
    return Call("remove job", names, args, as_flag, _REMOVE, subject=job_id)


def reprocess_job(queue: str, job_id: str) -> Call[bool]:
    """Requeue a dead job, resetting its failure and stall counts. Return False if it has no row.

    This retries only one job, not its flow. Raises `StateError` if it is not dead, is a parent that would wait for a
    deleted child, or is a run that would overlap another although its schedule forbids that.
    """
    k = keys(queue)
    names = (k.job(check_job(job_id)), k.dead, k.pending)
    return Call("reprocess job", names, (job_id,), as_flag, _REPROCESS, subject=job_id)


def gate(queue: str) -> Call[None]:
    """Raise `RateError` if the queue is at its concurrency limit."""
    k = keys(queue)
    return Call("gate", (k.meta, k.active), (), as_done, _CHECK_CEILING, subject=queue)


def rate_ttl(queue: str, *, n: int = 0) -> Call[int]:
    """Return the ms until a rate limit of `n` (0: the queue's own) allows claims again, or 0 if it does now."""
    k = keys(queue)
    return Call("rate TTL", (k.limiter, k.meta), (integer("n", n, least=0),), as_int, _RATE_TTL, subject=queue)


def cancel_job(queue: str, job_id: str, *, reason: str = "cancelled") -> Call[Cancellation]:
    """Make a job dead as cancelled. An active job gets a cancel request instead, which survives a worker restart."""
    text = as_cancellation(error_of(reason).decode()).encode()

    def decode(reply: Reply) -> Cancellation:
        if isinstance(reply, int):
            return Cancellation.GONE
        return Cancellation.DEAD if reply == BURIED else Cancellation(as_text(reply))

    names = (keys(queue).job(check_job(job_id)),)
    return Call("cancel job", names, (job_id, text), decode, _CANCEL, subject=job_id)


def purge_dead(queue: str, ids: Sequence[str]) -> Call[int]:
    """Delete the given jobs (at most 1,000) if they are still dead, and return how many were deleted."""
    integer("number of jobs", len(ids), least=1, most=1_000)
    names = tuple(check_job(job_id) for job_id in ids)
    return Call("purge", (keys(queue).dead,), names, as_int, _PURGE_DEAD, subject=queue)
