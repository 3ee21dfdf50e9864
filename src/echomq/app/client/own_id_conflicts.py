"""Refuses a send under the own id of another function's job, which is no duplicate of that job."""

from __future__ import annotations

from echomq.app.client.backend import Connected
from echomq.app.client.planned import Send
from echomq.identity.errors import InvalidInputError
from echomq.protocol.verbs.admission import Admitted


def own_id_conflict(mq: Connected, job: Send, admitted: Admitted) -> InvalidInputError | None:
    """Return the error for such a send. Only the app can tell another function from an alias of the same one."""
    other = admitted.other_function
    if other is None:
        return None
    # With `replace`, the server was told the aliases, and the send must never pass as a duplicate.
    if not job.options.replaces and mq.internal_main_name(other) == mq.internal_main_name(job.name):
        return None
    return InvalidInputError(
        f"job {job.name!r} was not sent: its own_id {job.options.own_id!r} belongs to {admitted.id}, a job of "
        f"{other!r:.200}; give each function ids of its own, such as 'welcome-17' and 'invoice-17'"
    )


def unless_conflict(mq: Connected, job: Send, admitted: Admitted) -> Admitted:
    """Return `admitted`, or raise its `own_id_conflict`."""
    if conflict := own_id_conflict(mq, job, admitted):
        raise conflict
    return admitted
