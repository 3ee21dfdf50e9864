"""Read the parents and children of jobs, to draw their flow (protocol §8). For retrying a flow, see `relatives.py`."""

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
    """The number of a parent's children that ended with a given outcome, and some of their ids."""

    total: int = 0
    some: tuple[str, ...] = ()


class Links(NamedTuple):
    """A job's links to its parents and children. A completed job's parents are known only with `keep_info`."""

    queue: str
    id: str
    state: str
    parents: tuple[Place, ...]
    gathers: bool
    outstanding: int
    """The number of children still awaited, including any child whose death failed the parent."""
    processed: Ended = Ended()
    failed: Ended = Ended()
    ignored: Ended = Ended()


def links(queue: str, ids: Sequence[str], child: str, most: int) -> Call[list[Links]]:
    """Read the parents and children of the given jobs, skipping jobs that don't exist.

    A job's finished children are grouped by outcome. A group of at most `most` children is listed in full. Of a larger
    group, only the job `child` is listed, plus a sample if `ids` names a single job.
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
