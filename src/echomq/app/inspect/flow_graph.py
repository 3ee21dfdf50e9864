"""Finds the jobs of a flow, as far as `flow_picture.py` needs them.

A child records its parent, but a parent learns a child's id only when the child ends, and never learns its queue.
However, the jobs of a flow get consecutive ids. So ids are read in blocks, first in the queues that the flow is known
to use, and then in the other queues. Only recorded links count: an adjacent id alone never makes a job part of the
flow. If children are still missing, as when the sender has chosen the ids, a short search of the queues may find them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import Final, TypeAlias

from echomq.app.inspect.queue_names import Scope, others_listed
from echomq.app.inspect.searching.search import Query, Search, places_of
from echomq.identity import id_format
from echomq.identity.errors import IdError
from echomq.identity.snowflake import MAX_NODE, MAX_SEQUENCE, SEQUENCE_BITS, TIME_SHIFT
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.verbs.memo import gathered_ids
from echomq.protocol.views.flow_links import Links, links

FEW: Final = 8
"""The most finished children to list per outcome. A group with more members than this counts as large."""
REACH: Final = 100
"""How many adjacent ids to read at once when searching for jobs that no known job refers to."""

_BLOCK: Final = 25
_MAX_CALLS: Final = 600
_MAX_GUESSES: Final = 60
"""The most id blocks to read speculatively, only because they are adjacent to a job of the flow."""
_MAX_FORWARD_GUESSES: Final = 24
"""The most id blocks to read speculatively before the forward scan for a flow's missing children gives up.

Without a limit, that scan would take too long in a large flow.
"""
_MAX_QUEUES: Final = 50
_SCAN: Final = 1_000

Near: TypeAlias = tuple[str, int, int]
"""A range of ids relative to a job's id: (job id, first offset, last offset)."""
_Block: TypeAlias = tuple[int, int]
"""A block of consecutive ids: (the id node that minted them, the block's index among that node's ids)."""


class FlowGraph:
    """The jobs that have been read while searching for a flow, and their parent and child relations.

    It may include unrelated jobs that have adjacent ids, but no relation connects those to the flow.
    """

    def __init__(self, queue: str, job_id: str, scope: Scope) -> None:
        self.jobs: dict[str, Links] = {}
        self.parents = defaultdict[str, dict[str, None]](dict)
        """The parent ids of each child. The first is the parent that the child's own row names, if any."""
        self.children = defaultdict[str, set[str]](set)
        self._ends: dict[str, str] = {}
        self._job_id, self._scope, self._queues = job_id, scope, {queue}
        self._other_queues: list[str] | None = None
        self._asked = set[tuple[str, _Block]]()
        self._guesses = set[_Block]()
        self._listed = set[str]()
        self._has_searched = False

    def state(self, job_id: str) -> str:
        """Return the state in a job's row or, if no row was read, the outcome that its parent recorded."""
        return self.jobs[job_id].state if job_id in self.jobs else self._ends.get(job_id, "absent")

    def count_children(self, job_id: str) -> int:
        """Return how many children a job has, including those not found yet."""
        job = self.jobs.get(job_id)
        counted = max(job.outstanding, job.failed.total) + job.processed.total + job.ignored.total if job else 0
        return max(counted, len(self.children[job_id]))

    def read(self, wanted: Collection[str], near: Collection[Near], last: str, *, may_search: bool) -> Plan[bool]:
        """Read more jobs: the `wanted` ids and the `near` ranges, or else the ids that follow `last`, if given.

        Return False if there is nothing left to read.
        """
        known = [self.jobs[job_id] for job_id in wanted if job_id in self.jobs and job_id not in self._listed]
        if unlisted := [job for job in known if job.gathers or self.count_children(job.id) > FEW]:
            yield from together(map(self._list_children, unlisted))
            return True
        blocks = {block for job_id in wanted if job_id not in self.jobs for block in _blocks_near(job_id, 0, 0)}
        for ranges, max_guesses in ((near, _MAX_GUESSES), ([(last, 0, REACH)], _MAX_FORWARD_GUESSES)):
            for block in sorted({block for id_range in ranges for block in _blocks_near(*id_range)}):
                if block in self._guesses or len(self._guesses) < max_guesses:
                    self._guesses.add(block)
                    blocks.add(block)
            if (yield from self._read_blocks(blocks, self._queues)):
                return True
        if blocks and self._other_queues is None:
            self._other_queues = [*self._scope[1], *(yield from others_listed(*self._scope))][:_MAX_QUEUES]
        if (yield from self._read_blocks(blocks, self._other_queues or ())):
            return True
        return may_search and not self._has_searched and (yield from self._search())

    def _read_blocks(self, blocks: Collection[_Block], queues: Collection[str]) -> Plan[bool]:
        unasked = [(queue, block) for block in sorted(blocks) for queue in queues if (queue, block) not in self._asked]
        del unasked[_MAX_CALLS - len(self._asked) :]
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
        for reread in (yield links(job.queue, [job.id], self._job_id, FEW)):
            self._add(reread)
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
    return [(node, index) for index in range((tick + first) // _BLOCK, (tick + last) // _BLOCK + 1)]


def _ids_in(block: _Block) -> list[str]:
    """Return the job ids in a block, in the order in which `Minter` creates them.

    When the sequence number in an id overflows, the ids continue with the next millisecond.
    """
    node, first = block[0] << SEQUENCE_BITS, block[1] * _BLOCK
    numbers = (
        tick >> SEQUENCE_BITS << TIME_SHIFT | node | tick & MAX_SEQUENCE for tick in range(first, first + _BLOCK)
    )
    return [id_format.encode(id_format.JOB, number) for number in numbers if 0 <= number < 1 << 63]
