"""Look up job names by id, such as for the child ids in the error of a flow's parent."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from echomq.app.inspect.overview import job_name
from echomq.app.inspect.queue_names import Scope, queue_of
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, together
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.replies import State
from echomq.protocol.views import job_view


def names_of(ids: Collection[str], queue: str, scope: Scope | None) -> Plan[dict[str, str | None]]:
    """Return job names by id. Search `queue` first and then, if a `scope` is given, the other queues."""
    names: dict[str, str | None] = {}
    with suppress(ServerError, InvalidInputError):  # the names are optional, so a failed lookup is ignored
        for (job,) in (yield from together(one(job_view.jobs(queue, [job_id])) for job_id in ids)):
            if job.state is not State.ABSENT:
                names[job.id] = job_name(job)
            elif scope and (other := (yield from queue_of(job.id, *scope))):
                names |= yield from names_of([job.id], other, None)
    return names
