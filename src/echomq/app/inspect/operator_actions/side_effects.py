"""What an action would do that its user may not expect, to be shown before they confirm it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import compress
from typing import NamedTuple

from echomq.app.inspect.operator_actions.actions import WHY_REFUSED, Action, FoundJob, in_batches, overlap_note
from echomq.app.inspect.operator_actions.dead_flows import revival
from echomq.app.inspect.operator_actions.send_again import can_send_again
from echomq.app.inspect.queue_names import Scope
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, together
from echomq.protocol.views.handle_view import sleeps_or_receives
from echomq.protocol.views.relatives import Place


class SideEffects(NamedTuple):
    """The side effects of an action on the chosen jobs."""

    sentences: Sequence[str] = ()
    in_waits: Sequence[FoundJob] = ()
    """The jobs whose sleep or wait for a signal a promotion would end."""
    failed: int | None = None
    """If a retry would run cancelled or expired work, how many of the chosen jobs can be retried without that."""
    withdrawals: Collection[str] = ()
    """The ids of the cancelled and expired jobs in that work."""
    unchanged: Collection[Place] = ()
    """The chosen jobs that the action cannot change. The sentences say why."""


def side_effects(action: Action, chosen: Sequence[FoundJob], scope: Scope) -> Plan[SideEffects]:
    """Read the chosen jobs, and describe the action's side effects. Nothing is changed."""
    if action == "promote":
        reads = (one(sleeps_or_receives(job.queue, job.id, job.ended_claims)) for job in chosen)
        if in_waits := list(compress(chosen, (yield from together(reads)))):
            sentence = f"For {counted(len(in_waits), 'job')}, this ends a sleep or times out a wait for a signal."
            return SideEffects([sentence], in_waits)
    if action == "resend":
        can_resend = yield from in_batches(can_send_again(job.queue, job.id) for job in chosen)
        if lost := {job.place for job, can in zip(chosen, can_resend, strict=True) if not can}:
            why = "because the arguments were results of child jobs or are no longer kept"
            return SideEffects([f"{counted(len(lost), 'job')} cannot be sent again, {why}."], unchanged=lost)
    if action == "retry":
        return (yield from _of_retry(chosen, scope))
    return SideEffects()


def _of_retry(chosen: Sequence[FoundJob], scope: Scope) -> Plan[SideEffects]:
    found = yield from revival([job.place for job in chosen], scope)
    sentences: list[str] = []
    if count := len(found.along):
        sentences.append(f"This also retries {counted(count, 'more dead job')} in the same flows.")
    if count := len(found.withdrawn):
        sentences.append(f"This includes {counted(count, 'job')} of cancelled or expired work, which would run now.")
    if count := len(found.refused):
        sentences.append(f"{counted(count, 'job')} cannot run again, because {WHY_REFUSED}.")
    if count := len(found.overlapping):
        sentences.append(overlap_note(count))
    failed = len(found.failed) if found.withdrawn else None
    return SideEffects(sentences, (), failed, found.withdrawals, found.refused | found.overlapping)
