"""Read a queue's counts and a job's state, row or progress (protocol §7)."""

from __future__ import annotations

from dataclasses import fields

from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.keys import keys
from echomq.protocol.replies import Counts, State, as_int, as_list, as_pairs, as_text, text_of
from echomq.protocol.scripts import script
from echomq.protocol.validation import check_job

__all__ = ["Counts", "count", "counts", "progress", "row", "state"]

_COUNTS = script("counts")
_STATE = script("state")


def _counts(reply: Reply) -> Counts:
    return Counts(*(as_int(item) for item in as_list(reply)))


def counts(queue: str) -> Call[Counts]:
    """Atomically count the jobs in each state, and those that completed or failed."""
    return Call("counts", (keys(queue).pending,), (), _counts, _COUNTS, subject=queue)


def count(queue: str, name: str) -> Call[int]:
    """One of the counts by its name: pending (flat), active, schedule, dead, completed or failed."""
    names = [field.name for field in fields(Counts)]
    if name not in names:
        raise InvalidInputError(f"unknown count {name!r}: the name must be one of {', '.join(names)}")
    return Call(
        "count", (keys(queue).pending,), (), lambda reply: getattr(_counts(reply), name), _COUNTS, subject=queue
    )


def _state(reply: Reply) -> State:
    return State(as_text(reply))


def state(queue: str, job_id: str) -> Call[State]:
    """Return the job's state."""
    return Call("state", (keys(queue).job(check_job(job_id)),), (job_id,), _state, _STATE, subject=job_id)


def _row(reply: Reply) -> dict[str, bytes]:
    return {as_text(name): value for name, value in as_pairs(reply)}


def row(queue: str, job_id: str) -> Call[dict[str, bytes]]:
    """The fields of a job's row (protocol §3); empty when it has none."""
    return Call("row", (keys(queue).job(check_job(job_id)),), (), _row, command="HGETALL", subject=job_id)


def _progress(reply: Reply) -> str | None:
    return None if reply is None else text_of(reply)


def progress(queue: str, job_id: str) -> Call[str | None]:
    """Return a job's latest progress, or None if it has reported none or has no row."""
    names = (keys(queue).job(check_job(job_id)),)
    return Call("read progress", names, ("progress",), _progress, command="HGET", subject=job_id)
