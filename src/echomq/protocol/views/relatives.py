"""Read the links between jobs and their flows, in bounded steps (protocol §8)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.composition import in_turn, one
from echomq.protocol.errors import is_cancellation, is_withdrawal
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_list, text_of
from echomq.protocol.scripts import script
from echomq.protocol.views.queue_view import text_or_none

Place: TypeAlias = tuple[str, str]
"""A job's queue and id."""

_STEP: Final = 25
"""The number of jobs or children per call. It is small because each of them may have a long error."""

_VIEW_RELATIVES: Final = script("view_relatives")
_VIEW_FAILED_CHILDREN: Final = script("view_failed_children")


class Relatives(NamedTuple):
    """A job's state and links, as needed to retry its flow."""

    dead: bool
    cancelled: bool
    withdrawn: bool
    """Whether the job is dead because it was cancelled or has expired."""
    parents: tuple[Place, ...]
    """The parents that die if this job dies."""
    has_failed_children: bool
    lacks_a_child: bool
    """Whether the job is dead and can never run again, because one of its children was deleted."""
    gathers: bool
    failed: bool
    """Whether the job is dead, and no cancel or expiry is the cause, not even that of a descendant."""
    replaced: bool
    """Whether another job has taken this job's own id."""
    schedule_is_busy: bool
    """Whether `schedule` has an unfinished run."""
    schedule: str | None
    """The name of the job's schedule, if the job is a dead run of a schedule that forbids overlapping runs."""


def parents_in(queue: str, parent: str | None, parent_queue: str | None, also: str | None) -> tuple[Place, ...]:
    """Decode the parents of a job in `queue` from its row's fields: the first parent, then any that share the job."""
    others = (also or "").split("\0")
    return ((parent_queue or queue, parent), *zip(others[::2], others[1::2], strict=False)) if parent else ()


def relatives(queue: str, ids: Sequence[str]) -> Plan[dict[Place, Relatives]]:
    """Read any number of jobs of a queue. Those without a row are left out."""
    decode, dead = partial(_relatives, queue), (keys(queue).dead,)
    parts = yield from in_turn(
        one(Call("survey flow", dead, tuple(ids[at : at + _STEP]), decode, _VIEW_RELATIVES, subject=queue))
        for at in range(0, len(ids), _STEP)
    )
    return {place: job for part in parts for place, job in part.items()}


def _relatives(queue: str, reply: Reply) -> dict[Place, Relatives]:
    found: dict[Place, Relatives] = {}
    for job in map(as_list, as_list(reply)):
        job_id, dead, error, parent, parent_queue, policy, also, failed, *flags, schedule = job
        parents = () if policy == b"id" else parents_in(queue, *map(text_or_none, (parent, parent_queue, also)))
        cause = text_of(error) if dead else None
        state = bool(dead), is_cancellation(cause), is_withdrawal(cause)
        found[queue, text_of(job_id)] = Relatives._make(
            (*state, parents, bool(failed), *map(bool, flags), text_or_none(schedule))
        )
    return found


def failed_children(queue: str, parent: str) -> Plan[list[str]]:
    """Return the ids of the children, in any queue, whose death killed the parent and that have not completed since."""
    key, cursor, found = (keys(queue).subkey(parent, "failed"),), "0", list[str]()
    while True:
        page: list[Reply] = yield Call("survey flow", key, (cursor, _STEP), as_list, _VIEW_FAILED_CHILDREN)
        cursor, *ids = map(text_of, page)
        found += ids
        if cursor == "0":
            return found
