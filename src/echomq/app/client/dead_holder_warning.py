"""Warns a sender whose own id belongs to a dead or cancelled job, so that the send adds nothing and nothing runs.

The server's reply to a duplicate does not say in what state the holder is, so that takes one more read. For an own id
that two functions share, see `shared_key_warning.py`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from echomq.app.client.planned import Send
from echomq.identity.text import cut
from echomq.protocol.call import Plan
from echomq.protocol.errors import EchoMQError
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.admission import Admitted
from echomq.protocol.views.handle_view import is_dead_or_cancelled

log: Final = logging.getLogger("echomq")

_warned: Final = set[tuple[str, str]]()


def check_holders(sent: Iterable[tuple[Send, Admitted]]) -> Plan[None]:
    """Read the jobs that hold the own ids of duplicate sends, in one round trip, and warn of dead or cancelled ones.

    The sends have succeeded, so a read that fails is ignored.
    """
    duplicates = [(job, admitted.id) for job, admitted in sent if _needs_check(job, admitted)]
    if not duplicates:
        return
    with suppress(EchoMQError):
        replies = yield [is_dead_or_cancelled(job.queue, holder) for job, holder in duplicates]
        for (job, holder), reply in zip(duplicates, replies, strict=True):
            if reply is True:
                warn_of_dead_holder(job.queue, job.name, job.options.own_id or "", holder)


def _needs_check(job: Send, admitted: Admitted) -> bool:
    return (
        admitted.verdict is Admission.DUPLICATE
        and job.options.own_id is not None
        and admitted.id != job.options.id  # a repeated send, as from the outbox, finds the job that it added itself
        and (job.queue, job.name) not in _warned
    )


def warn_of_dead_holder(queue: str, name: str, own_id: str, holder: str) -> None:
    """Log the warning, once for each function and queue."""
    if (queue, name) in _warned:
        return
    _warned.add((queue, name))
    log.warning(
        "job %r was not sent: its own_id %r belongs to %s, which is dead or cancelled; "
        "call remove() on that job to free the id, and reschedule() instead of cancel() to change a delayed job's time",
        cut(name),
        cut(own_id),
        holder,
    )
