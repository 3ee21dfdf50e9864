"""Retry, cancel, remove or promote jobs: one, or all that a search finds."""

from __future__ import annotations

import logging
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, Literal, NamedTuple, TypeAlias

from echomq.app.inspect.search import PLACES, SCAN, Query, Search
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import InvalidInputError, LockedError, Refusal, StateError, refusal_of
from echomq.protocol.replies import Rescheduling, State
from echomq.protocol.verbs import admin, jobs
from echomq.protocol.verbs.admin import Cancellation
from echomq.protocol.verbs.flow_notices import deliver_outbox

_log: Final = logging.getLogger("echomq")

Action: TypeAlias = Literal["retry", "cancel", "remove"]

_APPLIES: Final = {
    "retry": ({"dead"}, "only dead jobs can be retried"),
    "cancel": (set(PLACES) - {"dead"}, "they have ended already, and can be retried or removed"),
    "remove": (set(PLACES) - {"active"}, "cancel them first"),
}
"""The places that each action applies to, and why not to the others."""


class FoundJob(NamedTuple):
    """A job to act on, with the state in which it was found."""

    queue: str
    id: str
    state: State


def check_not_blank(what: str, value: str | None) -> None:
    """Refuse a filter of a change that is given but says nothing, as from an unset variable: it would match all."""
    if value is not None and not value.strip():
        raise InvalidInputError(f"nothing was changed: the filter {what!r} is empty; give it a value, or leave it out")


def targets(queues: Sequence[str], query: Query, action: Action, most: int = sys.maxsize) -> Plan[list[FoundJob]]:
    """List the matching jobs that an action applies to, so that their number is known before anything changes."""
    for what, value in (("error", query.error), ("text", query.text), *(("name", name) for name in query.names)):
        check_not_blank(what, value)
    allowed, why_not = _APPLIES[action]
    places = tuple(place for place in query.places if place in allowed)
    if not places:
        raise InvalidInputError(f"cannot {action} {query.places[0]} jobs: {why_not}")
    search = Search(queues, replace(query, places=places))
    found: dict[tuple[str, str], State] = {}
    while search.next and len(found) < most:
        for job in (yield from search.take(most - len(found), SCAN)):
            if job.id.startswith("JOB") and job.created_ms is not None:
                found[job.queue, job.id] = job.state
    return [FoundJob(queue, job_id, state) for (queue, job_id), state in found.items()]


def apply(action: Action, chosen: Sequence[FoundJob], reason: str = "cancelled") -> Plan[int]:
    """Act on the jobs, and return on how many it worked. Others may have got there first."""
    done = sum((yield from together(_apply(action, each, reason, alone=len(chosen) == 1) for each in chosen)))
    if action == "remove":
        yield from together(map(deliver_outbox, {each.queue for each in chosen}))
    return done


def _apply(action: Action, job: FoundJob, reason: str, *, alone: bool) -> Plan[bool]:
    if action == "retry":
        try:
            return (yield from retry(job.queue, job.id))
        except StateError as error:
            if alone:
                raise
            _log.warning("%s", error)
            return False
    if action == "cancel":
        return (yield admin.cancel_job(job.queue, job.id, reason=reason)) is not Cancellation.GONE
    if job.state is State.DEAD:  # spare it if somebody has retried it since
        return bool((yield admin.purge_dead(job.queue, [job.id])))
    return (yield from _remove(job.queue, job.id))


def retry(queue: str, job_id: str) -> Plan[bool]:
    """Run a dead job again. Return False if it is not dead; raise `StateError` if a child of it is deleted."""
    try:
        return bool((yield admin.reprocess_job(queue, job_id)))
    except StateError as error:
        if refusal_of(error) is Refusal.NOT_DEAD:
            return False
        raise


def remove(queue: str, job_id: str) -> Plan[bool]:
    """Delete a job, and tell its parent. Return False if it is running or gone."""
    if removed := (yield from _remove(queue, job_id)):
        yield from deliver_outbox(queue)
    return removed


def _remove(queue: str, job_id: str) -> Plan[bool]:
    try:
        return bool((yield admin.remove_job(queue, job_id)))
    except LockedError:
        return False


def promote(queue: str, job_id: str) -> Plan[bool]:
    """Make a scheduled job due now. Return False if it is not scheduled."""
    try:
        return (yield jobs.reschedule(queue, job_id, delay_ms=0)) is not Rescheduling.GONE
    except StateError:
        return False
