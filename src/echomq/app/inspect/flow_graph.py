"""Finds the jobs of a flow, as far as `flow_picture.py` asks for them.

A child names its parent, but a parent learns of a child only when that ends, and never of its queue. What helps is that
the jobs of a flow get consecutive ids. So ids are read in blocks, first in the queues that the flow is known to use,
and then in the others. Only the links that the jobs have count: a neighbour is never taken for a member. If children
are still missing, as when the sender has chosen the ids, a short search of the queues may find them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import Final, TypeAlias

from echomq.app.inspect.queue_names import Scope, others_listed
from echomq.app.inspect.search import Query, Search, places_of
from echomq.identity import id_format
from echomq.identity.errors import IdError
from echomq.identity.snowflake import MAX_NODE, MAX_SEQUENCE, SEQUENCE_BITS, TIME_SHIFT
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.verbs.memo import gathered_ids
from echomq.protocol.views.flow_links import Links, links

FEW: Final = 8
"""A group of more is large, and of a parent's children that have ended only so many of each kind are listed."""
REACH: Final = 100
"""How many ids are read at once in search of jobs that nothing names."""

_BLOCK: Final = 25
_MOST_CALLS: Final = 600
_MOST_GUESSES: Final = 60
"""How many blocks are read only because they are next to a job of the flow."""
_MOST_READ_ON: Final = 24
"""After so many, it no longer goes through the ids that follow. In a large flow that would take too long."""
_MOST_QUEUES: Final = 50
_SCAN: Final = 1_000

Near: TypeAlias = tuple[str, int, int]
"""A range of ids, from and to so many after a job's."""
_Block: TypeAlias = tuple[int, int]
"""The node that has minted the ids, and the block's number among all that it can mint."""


class FlowGraph:
    """What has been read so far. It has unrelated jobs too, but nothing links them to the flow."""

    def __init__(self, queue: str, job_id: str, scope: Scope) -> None:
        self.jobs: dict[str, Links] = {}
        self.parents = defaultdict[str, dict[str, None]](dict)
        """By child. The first is the one that it names, if it does."""
        self.children = defaultdict[str, set[str]](set)
        self._ends: dict[str, str] = {}
        self._job_id, self._scope, self._queues = job_id, scope, {queue}
        self._other_queues: list[str] | None = None
        self._asked = set[tuple[str, _Block]]()
        self._guesses = set[_Block]()
        self._listed = set[str]()
        self._has_searched = False

    def state(self, job_id: str) -> str:
        """Return the state in a job's row, or else how its parent says that it has ended."""
        return self.jobs[job_id].state if job_id in self.jobs else self._ends.get(job_id, "absent")

    def count_children(self, job_id: str) -> int:
        """Return how many children a job has, found or not."""
        job = self.jobs.get(job_id)
        counted = max(job.outstanding, job.failed.total) + job.processed.total + job.ignored.total if job else 0
        return max(counted, len(self.children[job_id]))

    def read(self, wanted: Collection[str], near: Collection[Near], last: str, *, may_search: bool) -> Plan[bool]:
        """Look for the `wanted` jobs and those `near` others, or else go through the ids after the `last`, if given.

        Return False if there is nowhere left to look.
        """
        known = [self.jobs[each] for each in wanted if each in self.jobs and each not in self._listed]
        if unlisted := [job for job in known if job.gathers or self.count_children(job.id) > FEW]:
            yield from together(map(self._list_children, unlisted))
            return True
        blocks = {block for each in wanted if each not in self.jobs for block in _blocks_near(each, 0, 0)}
        for ranges, most in ((near, _MOST_GUESSES), ([(last, 0, REACH)], _MOST_READ_ON)):
            for block in sorted({block for each in ranges for block in _blocks_near(*each)}):
                if block in self._guesses or len(self._guesses) < most:
                    self._guesses.add(block)
                    blocks.add(block)
            if (yield from self._read_blocks(blocks, self._queues)):
                return True
        if blocks and self._other_queues is None:
            self._other_queues = [*self._scope[1], *(yield from others_listed(*self._scope))][:_MOST_QUEUES]
        if (yield from self._read_blocks(blocks, self._other_queues or ())):
            return True
        return may_search and not self._has_searched and (yield from self._search())

    def _read_blocks(self, blocks: Collection[_Block], queues: Collection[str]) -> Plan[bool]:
        unasked = [(queue, block) for block in sorted(blocks) for queue in queues if (queue, block) not in self._asked]
        del unasked[_MOST_CALLS - len(self._asked) :]
        self._asked.update(unasked)
        ids = {block: _ids_in(block) for block in {block for _, block in unasked}}
        calls = (links(queue, ids[block], self._job_id, FEW) for queue, block in unasked)
        for found in (yield from together(or_refusal(one(call)) for call in calls)):
            for job in () if isinstance(found, ServerError) else found:
                self._add(job)
        return bool(unasked)

    def _add(self, job: Links) -> None:
        if job.id not in self.jobs:
            queues = {queue for queue, _ in job.parents if queue.startswith(self._scope[0])}
            self._queues |= queues and {job.queue, *queues}
            parents = {parent: None for queue, parent in job.parents if queue in queues}
            self.parents[job.id] = parents | self.parents[job.id]
            for parent in parents:
                self.children[parent].add(job.id)
        self.jobs[job.id] = job
        for ended, state in ((job.failed, "dead"), (job.ignored, "dead"), (job.processed, "completed")):
            for child in ended.some:
                self._link(child, job.id)
                self._ends[child] = state

    def _link(self, child: str, parent: str) -> None:
        self.parents[child][parent] = None
        self.children[parent].add(child)

    def _list_children(self, job: Links) -> Plan[None]:
        self._listed.add(job.id)
        for again in (yield links(job.queue, [job.id], self._job_id, FEW)):
            self._add(again)
        if job.gathers:
            for child in (yield from gathered_ids(job.queue, job.id, completed=job.state == "completed")):
                self._link(child, job.id)

    def _search(self) -> Plan[bool]:
        self._has_searched = True
        for queues in (self._queues, set(self._other_queues or ()) - self._queues):
            with suppress(ServerError):
                found = yield from Search(list(queues), Query((*places_of([]), "awaiting_children"))).take(scan=_SCAN)
                for job in found:
                    if job.parent:
                        self._link(job.id, job.parent)
        return True


def _blocks_near(job_id: str, first: int, last: int) -> list[_Block]:
    try:
        number = id_format.parse(job_id).snowflake
    except IdError:
        return []
    node, tick = number >> SEQUENCE_BITS & MAX_NODE, (number >> TIME_SHIFT << SEQUENCE_BITS) | (number & MAX_SEQUENCE)
    return [(node, each) for each in range((tick + first) // _BLOCK, (tick + last) // _BLOCK + 1)]


def _ids_in(block: _Block) -> list[str]:
    """Return ids in the order of `Minter`, whose sequence runs over into the next millisecond."""
    node, first = block[0] << SEQUENCE_BITS, block[1] * _BLOCK
    numbers = (
        tick >> SEQUENCE_BITS << TIME_SHIFT | node | tick & MAX_SEQUENCE for tick in range(first, first + _BLOCK)
    )
    return [id_format.encode(id_format.JOB, number) for number in numbers if 0 <= number < 1 << 63]
