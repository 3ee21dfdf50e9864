"""Find the names of jobs of which only the ids are known, as in the error of a flow's parent."""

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
    """Look for jobs in the queue where they are likely to be, and with a `scope` in the others too."""
    names: dict[str, str | None] = {}
    with suppress(ServerError, InvalidInputError):  # a name is not worth an error
        for (job,) in (yield from together(one(job_view.jobs(queue, [each])) for each in ids)):
            if job.state is not State.ABSENT:
                names[job.id] = job_name(job)
            elif scope and (other := (yield from queue_of(job.id, *scope))):
                names |= yield from names_of([job.id], other, None)
    return names
