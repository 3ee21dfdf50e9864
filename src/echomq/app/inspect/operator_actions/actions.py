"""Retry, cancel, remove, promote or resend a single job, or all jobs that match a search."""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import compress, islice
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from echomq.app.errors import split_traceback
from echomq.app.inspect.error_parts import line_of, says
from echomq.app.inspect.operator_actions.dead_flows import revival
from echomq.app.inspect.operator_actions.send_again import send_again
from echomq.app.inspect.queue_names import Scope
from echomq.app.inspect.searching.search import PLACES, SCAN, Progress, Query, Search
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import (
    CHILD_FAILED,
    OVERLAP_ADVICE,
    InvalidInputError,
    LockedError,
    Refusal,
    StateError,
    failed_children,
    is_withdrawal,
    refusal_of,
)
from echomq.protocol.replies import Rescheduling, State
from echomq.protocol.verbs import admin, jobs, lanes, repairs
from echomq.protocol.verbs.flow_notices import deliver_outbox
from echomq.protocol.views import failing_jobs, job_view
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.relatives import Place

_log: Final = logging.getLogger("echomq")

_RESEND_BATCH_SIZE: Final = 100
"""How many jobs are resent concurrently. This is limited because each job is read in full."""

_MAX_ERROR_LINES: Final = 2_000

_EARLIER_FAILURE: Final = re.compile(", after |; before that it failed with ")
"""What the scripts put between a cancellation or an expiry and the error with which the job had failed before."""

WHY_REFUSED: Final = "a child job was deleted or another job has taken an own id"
"""The reasons for which the server refuses to retry a dead job."""

Action: TypeAlias = Literal["retry", "promote", "cancel", "remove", "resend"]

_ALLOWED_PLACES: Final = {
    "retry": ({"dead"}, "only dead jobs can be retried"),
    "promote": ({"scheduled", "retrying"}, "only scheduled jobs can be promoted"),
    "cancel": (set(PLACES) - {"dead", "completed"}, "they have already finished, and can only be retried or removed"),
    "remove": (set(PLACES) - {"active", "completed"}, "cancel them first"),
    "resend": ({"completed"}, "only completed jobs can be sent again, so filter by the state 'completed'"),
}
"""For each action, the job states (search places) that it applies to, and the error text for any other state."""


class FoundJob(NamedTuple):
    """A job to act on, with the state in which it was found."""

    queue: str
    id: str
    state: State
    attempts: int | None = None
    """Its number of claims at that time. If that is known, a promotion keeps any wait that has begun since."""
    condition: str | None = None
    """`retrying` or a `waits_for` filter, if the job was chosen for that. It is skipped once that no longer holds."""

    @property
    def place(self) -> Place:
        return self.queue, self.id

    @property
    def ended_claims(self) -> int | None:
        """Its claims without the one that was still running, which may have begun a wait since."""
        return self.attempts - 1 if self.attempts and self.state is State.ACTIVE else self.attempts


class Targets(NamedTuple):
    """The jobs that an action will change."""

    jobs: list[FoundJob]
    skipped: int = 0
    """How many jobs were left out because the search text occurs only in the name of their sleep, signal or gather."""
    wanted: frozenset[str] = frozenset()
    """The ids of the cancelled and expired jobs that the `error` filter has asked for, and that a retry may run."""
    withdrawn: int = 0
    """How many jobs `retriable` has left out because they would run other cancelled or expired work."""
    refused: int = 0
    """How many jobs `retriable` has left out because they cannot run again."""
    overlapping: int = 0
    """How many jobs `retriable` has left out because they must wait for another run of their schedule."""
    error_lines: frozenset[str] = frozenset()
    """The first lines of the errors of the jobs that a search has found, up to 2,000 different ones."""

    def skipped_note(self, wait_filter: str, withdrawn_filter: str) -> str:
        """Return a note about the skipped jobs, if any.

        The arguments say how the user selects a wait, and how they select cancelled or expired jobs.
        """
        notes: list[str] = []
        if self.skipped:
            notes.append(
                f"Skipping {counted(self.skipped, 'job')} where the text matches only the name of a wait. "
                f"To include such jobs, use {wait_filter}."
            )
        if self.withdrawn:
            notes.append(
                f"Skipping {counted(self.withdrawn, 'job')} whose retry would run cancelled or expired work. "
                f"To run that work, use {withdrawn_filter}, or retry a job by its id."
            )
        if self.refused:
            notes.append(f"Skipping {counted(self.refused, 'job')} that cannot run again, because {WHY_REFUSED}.")
        if self.overlapping:
            notes.append(overlap_note(self.overlapping))
        return " ".join(notes)


def overlap_note(count: int) -> str:
    """Say that a retry leaves jobs dead because of their schedule's `overlap` or `after_end`, and what to do."""
    return f"Leaving {counted(count, 'job')} dead, because {OVERLAP_ADVICE}."


class Outcome(NamedTuple):
    """The result of an action. `done` is the number of chosen jobs on which it succeeded."""

    done: int
    along: int = 0
    """The number of other jobs in the same flows that were retried along with the chosen jobs."""
    cancelled: int = 0
    """How many of the retried jobs, chosen or not, had been cancelled."""
    overlapping: int = 0
    """How many of the chosen jobs stay dead because they must wait for another run of their schedule."""

    @property
    def besides(self) -> str:
        """The text to append to the message that reports a retry.

        It says how many other jobs of the same flows were retried too, and how many of the jobs had been cancelled.
        """
        along = f", and {self.along:,} more in the same flows" if self.along else ""
        return along + (f"; {self.cancelled:,} of these jobs had been cancelled" if self.cancelled else "")


def check_not_blank(what: str, value: str | None) -> None:
    """Reject a blank filter for a bulk action, such as one from an unset variable, because it would match every job."""
    if value is not None and not value.strip():
        raise InvalidInputError(f"nothing was changed: the filter {what!r} is empty; pass a value, or omit the filter")


def targets(
    queues: Sequence[str], query: Query, action: Action, most: int = sys.maxsize, progress: Progress | None = None
) -> Plan[Targets]:
    """List the matching jobs that an action applies to, so that their number is known before anything changes."""
    for filter_name, value in (("error", query.error), ("text", query.text), *(("name", name) for name in query.names)):
        check_not_blank(filter_name, value)
    allowed, why_not = _ALLOWED_PLACES[action]
    places = tuple(place for place in query.places if place in allowed)
    if not places and query.places != ("completed",):
        raise InvalidInputError(f"cannot {action} {query.state_name(query.places[0])} jobs: {why_not}")
    search = Search(queues, replace(query, places=places), progress=progress)
    found: dict[Place, FoundJob] = {}
    skipped: set[Place] = set()
    wanted, lines = set[str](), set[str]()
    while search.next and len(found) < most:
        for job in (yield from search.take(most - len(found), SCAN)):
            if action == "promote" and job.state is not State.SCHEDULED and job.due_ms is None:
                continue
            if query.matches_only_by_wait(job):
                skipped.add((job.queue, job.id))
            elif job.id.startswith("JOB") and job.created_ms is not None:
                found[job.queue, job.id] = FoundJob(job.queue, job.id, job.state, job.attempts, _condition(query, job))
                wanted.update(_wanted(query.error, job) if query.error and not query.only_failed else ())
                lines.update([line_of(job.last_error)] if len(lines) < _MAX_ERROR_LINES else ())
    return Targets(list(found.values()), len(skipped), frozenset(wanted), error_lines=frozenset(lines))


def _condition(query: Query, job: JobView) -> str | None:
    """Return why the query has chosen a job, unless its state was reason enough."""
    states = ["pending" if place == "lane" else place for place in query.places]
    return query.waits_for or ("retrying" if "retrying" in states and job.state not in states else None)


def _wanted(text: str, job: JobView) -> list[str]:
    """Return the id of the job, or of the child that killed it, if the `error` filter `text` asks for its withdrawal.

    The error of a cancelled or expired job may include an earlier failure. A match in only that part does not count.
    """
    job_id = (job.id, *failed_children(job.last_error or ""))[-1]
    error = (job.last_error or "").split(CHILD_FAILED.format(job_id), 1)[-1]
    withdrawal = _EARLIER_FAILURE.split(split_traceback(error)[0], maxsplit=1)[0]
    matches = says(withdrawal, text) or (says(error, text) and not says(error.removeprefix(withdrawal), text))
    return [job_id] if matches and is_withdrawal(error) else []


def retriable(found: Targets, scope: Scope) -> Plan[Targets]:
    """Leave out the jobs whose retry would run cancelled or expired work that is not `wanted`, or cannot run now."""
    effect = yield from revival([job.place for job in found.jobs], scope, found.wanted)
    kept = [job for job in found.jobs if job.place in effect.failed]
    withdrawn = sum(job.place in effect.withdrawn for job in found.jobs)
    return found._replace(
        jobs=kept, withdrawn=withdrawn, refused=len(effect.refused), overlapping=len(effect.overlapping)
    )


def missed_note(query: Query, action: Action, chosen: Sequence[FoundJob]) -> Plan[str]:
    """After cancelling or removing retrying jobs, return a note if others match by now, or else "".

    A job that has just failed is among those that its queue tracks, which a search reads first.
    """
    if action not in ("cancel", "remove") or query.places != ("retrying",):
        return ""
    known = {job.id for job in chosen}
    for queue in sorted({job.queue for job in chosen}):
        found = yield from Search([queue], query).take(scan=failing_jobs.MOST)
        if any(job.id not in known and not query.matches_only_by_wait(job) for job in found):
            return f"more jobs in queue {queue} began retrying in the meantime: pause it, and repeat the action"
    return ""


def apply(
    action: Action,
    chosen: Sequence[FoundJob],
    scope: Scope,
    reason: str = "cancelled",
    *,
    functions: Mapping[str, Any] | None = None,
    by_search: bool = False,
) -> Plan[Outcome]:
    """Apply the action to the jobs, some of which another client may have changed since they were found.

    `functions` are the app's job functions, which `send_again` needs. If the retry of a single job is refused, this
    raises `StateError`, unless the job was chosen `by_search`.
    """
    if action in ("resend", "retry"):
        chosen = sorted(chosen)  # oldest first, for ordered lanes
    if action == "resend":
        sent = yield from in_batches(_resend(job, functions or {}, alone=len(chosen) == 1) for job in chosen)
        return Outcome(sum(sent))
    if action == "retry":
        return (yield from _retry([job.place for job in chosen], scope, alone=len(chosen) == 1 and not by_search))
    done = sum((yield from together(_apply(action, job, reason) for job in chosen)))
    if action == "remove":
        yield from together(map(deliver_outbox, {job.queue for job in chosen}))
    return Outcome(done)


def in_batches(plans: Iterator[Plan[bool]]) -> Plan[list[bool]]:
    """Like `together`, for plans that each read a whole job."""
    results: list[bool] = []
    while batch := list(islice(plans, _RESEND_BATCH_SIZE)):
        results += yield from together(batch)
    return results


def _apply(action: Action, job: FoundJob, reason: str) -> Plan[bool]:
    if job.condition and not (yield from _meets_condition(job)):
        return False
    if action == "promote" and job.ended_claims is not None:
        return bool((yield repairs.run_now(job.queue, job.id, job.ended_claims)))
    if action == "promote":
        return (yield from promote(job.queue, job.id))
    if action == "cancel":
        return bool((yield repairs.cancel(job.queue, job.id, reason)))
    if job.state is State.DEAD:  # delete it only if it is still dead, as it may have been retried since
        return bool((yield admin.purge_dead(job.queue, [job.id])))
    return (yield from _remove(job.queue, job.id))


def _meets_condition(job: FoundJob) -> Plan[bool]:
    """Read the job again. That is done by its id, because a second search could miss a job that is running."""
    if job.condition == "retrying":
        return bool((yield failing_jobs.is_retrying(job.queue, job.id)))
    (seen,) = yield job_view.jobs(job.queue, [job.id])
    return Query((), waits_for=job.condition).matches(seen)


def retry(queue: str, job_id: str, scope: Scope) -> Plan[bool]:
    """Run a dead job again, with its flow. Return False if it is not dead; raise `StateError` if it is refused."""
    return bool((yield from _retry([(queue, job_id)], scope, alone=True)).done)


def _retry(chosen: Sequence[Place], scope: Scope, *, alone: bool) -> Plan[Outcome]:
    found, done = (yield from revival(chosen, scope)), set[Place]()
    # The server's error says why it refuses a job. Among many jobs, an overlapping run could take an older run's turn.
    refused = found.refused | (found.overlapping if alone else {})
    for level in (list(dict.fromkeys(refused.values())), *found.levels):
        worked = yield from together(_reprocess(job, alone=alone) for job in level)
        done.update(compress(level, worked))
    left = len(found.overlapping.keys() - done)
    return Outcome(len(done.intersection(chosen)), len(done & found.along), len(done & found.cancelled), left)


def _reprocess(job: Place, *, alone: bool) -> Plan[bool]:
    try:
        return bool((yield admin.reprocess_job(*job)))
    except StateError as error:
        if refusal_of(error) is not Refusal.NOT_DEAD:
            if alone:
                raise
            _log.warning("%s", error)
        return False


def _resend(job: FoundJob, functions: Mapping[str, Any], *, alone: bool) -> Plan[bool]:
    try:
        return bool((yield from send_again(job.queue, job.id, functions)))
    except StateError as error:
        if alone:
            raise
        _log.warning("%s", error)
        return False


def remove(queue: str, job_id: str) -> Plan[bool]:
    """Delete a job, and notify its parent. Return False if the job is running or gone.

    A job counts as running once it has its `:lock` key, within 0.35 seconds of its claim. Before that, it is deleted
    but may run to its end, and its outcome is dropped.
    """
    if removed := (yield from _remove(queue, job_id)):
        yield from deliver_outbox(queue)
    return removed


def _remove(queue: str, job_id: str) -> Plan[bool]:
    try:
        return bool((yield admin.remove_job(queue, job_id)))
    except LockedError:
        return False


def promote(queue: str, job_id: str) -> Plan[bool]:
    """Make a job due now. Return True only if the job was scheduled, or its ordered lane was waiting for it."""
    try:
        return (yield jobs.reschedule(queue, job_id, delay_ms=0)) is not Rescheduling.GONE
    except StateError:
        return bool((yield lanes.end_wait(queue, job_id)))
