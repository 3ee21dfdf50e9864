"""Read the parents and children of jobs, to draw their flow (protocol §8). For retrying one, see `relatives.py`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from echomq.protocol.call import Arg, Call, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int, as_list, text_of
from echomq.protocol.scripts import script
from echomq.protocol.views.queue_view import number, text_or_none
from echomq.protocol.views.relatives import Place, parents_in

_VIEW_FLOW_LINKS: Final = script("view_flow_links")


class Ended(NamedTuple):
    """How many of a parent's children have ended in one way, and some of their ids."""

    total: int = 0
    some: tuple[str, ...] = ()


class Links(NamedTuple):
    """A job, as far as the shape of its flow is concerned. A completed job knows its parents only with `keep_info`."""

    queue: str
    id: str
    state: str
    parents: tuple[Place, ...]
    gathers: bool
    outstanding: int
    """A child that has failed its parent is still outstanding."""
    processed: Ended = Ended()
    failed: Ended = Ended()
    ignored: Ended = Ended()


def links(queue: str, ids: Sequence[str], child: str, most: int) -> Call[list[Links]]:
    """Read those of the jobs that exist. Each lists `child`, and the children that ended in one way if they are few.

    A job that is read alone also lists some of those that are more than `most`.
    """
    args: tuple[Arg, ...] = (child, most, *ids)
    return Call("survey flow", (keys(queue).pending,), args, partial(_links, queue), _VIEW_FLOW_LINKS, subject=queue)


def _links(queue: str, reply: Reply) -> list[Links]:
    found: list[Links] = []
    for job_id, state, parent, parent_queue, also, gathers, outstanding, *lists in map(as_list, as_list(reply)):
        parents = parents_in(queue, *map(text_or_none, (parent, parent_queue, also)))
        ended = [Ended(as_int(total), tuple(map(text_of, some))) for total, *some in map(as_list, lists)]
        left = number(outstanding) or 0
        found.append(Links(queue, text_of(job_id), text_of(state), parents, bool(gathers), left, *ended))
    return found
