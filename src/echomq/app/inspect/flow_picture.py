"""A picture of a job's whole flow, collapsed to a readable size. `flow_graph.py` finds the flow's jobs.

For a large group, it shows the first member, a few dead members and the path to the requested job, and only counts the
rest. Once the picture is full, every further group is collapsed. So is a long chain of jobs in the same state.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from echomq.app.inspect.flow_graph import FEW, REACH, FlowGraph, Near
from echomq.app.inspect.jobs import JobInfo, info_of_row
from echomq.app.inspect.queue_names import Scope
from echomq.app.inspect.why_waiting.row_words import state_word
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import failed_children
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import JobDetails, details

_DEAD_SHOWN: Final = 3
_MAX_BRANCHES: Final = 40
_MAX_JOBS: Final = 250
_CHILDREN_KEPT_MS: Final = 86_400_000
"""How long a completed parent keeps the record of its children. `expire_parent_keys.lua` has the same number."""
_TOP: Final = ""
"""The key of a virtual root, which acts as the parent of a flow's last jobs.

The root is needed because a flow can have several last jobs, as when a chain ends with a group.
"""
_REST: Final = "+"
"""The key prefix for a picture's summary of the children that are not shown. The parent's id follows the prefix."""


@dataclass(frozen=True, slots=True)
class FlowPart:
    """A job in the picture of a flow, or a count of several jobs that are not shown individually."""

    job: JobInfo | None
    """The job, without `why`, `steps` and `timeline`. None if the part is a count."""
    level: int
    """The part's level in the order of the flow, from 0. A parent's level is higher than its children's."""
    after: tuple[int, ...]
    """The parts that this part waits for, as indexes into the list of parts."""
    completed: int = 0
    """How many of the counted jobs have completed."""
    dead: int = 0
    """How many of the counted jobs are dead."""
    unfinished: int = 0
    """How many of the counted jobs have not ended."""
    parent: str | None = None
    """If the part counts members of a group, the id of their parent."""
    example: str | None = None
    """If the part counts a section of a chain, the id of the job in the middle of that section."""

    @property
    def has_failed(self) -> bool:
        """Whether the job is dead or retrying because of its own error, and not a child's."""
        if (job := self.job) is None or failed_children(job.error):
            return False
        return state_word(job) in ("dead", "retrying")

    @property
    def words(self) -> str:
        """The status of the job or of the counted jobs, such as "retrying" or "97 completed, 2 dead"."""
        if (job := self.job) is None:
            counts = {"completed": self.completed, "dead": self.dead, "unfinished": self.unfinished}
            return ", ".join(f"{count:,} {kind}" for kind, count in counts.items() if count)
        if job.state is State.DEAD:
            return "dead" if self.has_failed else "dead: a child failed"
        if job.waits_for:
            return f"waits: {job.waits_for.replace(':', ' ', 1)}"
        return "deleted" if job.state is State.ABSENT else state_word(job).replace("_", " ")


def may_be_in_a_flow(seen: JobDetails) -> bool:
    """Whether it is worth searching for a job's flow.

    It is if the job records a parent or children, or may have lost those records. A completed job forgets its children
    after a day and, without `keep_info`, has no record of its parent.
    """
    job = seen.job
    has_forgotten = job.state is State.COMPLETED and job.now_ms - (job.finished_ms or 0) >= _CHILDREN_KEPT_MS
    return bool(job.parent) or seen.outstanding is not None or "child_news" in seen.row or has_forgotten


def flow_picture(queue: str, job_id: str, scope: Scope) -> Plan[list[FlowPart]]:
    """Return the parts of a job's flow, ordered by level. The list is empty if the job is not in a flow."""
    graph = FlowGraph(queue, job_id, scope)
    shape = _Shape(graph, job_id)
    while (yield from graph.read(shape.wanted, shape.near, shape.last, may_search=shape.may_search)):
        shape = _Shape(graph, job_id)
    if len(shape.below) < 3:  # only the job itself and `_TOP`
        return []
    shape.fold_chains()
    levels = shape.levels()
    order = {key: place for place, key in enumerate(levels)}

    def part(key: str) -> Plan[FlowPart]:
        level, after = levels[key], tuple(order[child] for child in shape.below[key])
        if (counts := shape.counted.get(key)) is None:
            return FlowPart((yield from _describe_job(graph, key, queue)), level, after)
        parent = (key[1:] or None) if key.startswith(_REST) else None
        numbers = (counts["completed"], counts["dead"], counts["unfinished"])
        return FlowPart(None, level, after, *numbers, parent, shape.examples.get(key))

    return (yield from together(map(part, levels)))


def _describe_job(graph: FlowGraph, job_id: str, usual_queue: str) -> Plan[JobInfo]:
    queue = graph.jobs[job_id].queue if job_id in graph.jobs else usual_queue
    if job_id in graph.jobs:
        seen: JobDetails = yield details(queue, job_id, logs=1, children=1)
        if seen.row or seen.result_ms is not None:
            return info_of_row(replace(seen.job, result=seen.result.value, result_bytes=seen.result.size))
    return JobInfo(job_id, queue, State.COMPLETED if graph.state(job_id) == "completed" else State.ABSENT)


def _kind(state: str) -> str:
    return state if state in ("completed", "dead") else "unfinished"


class _Shape:
    """The layout of the picture, given the jobs read so far, and the ids to read next.

    `below` maps each part to the parts that it waits for. `counted` maps each collapsed part to its job counts.
    """

    def __init__(self, graph: FlowGraph, job_id: str) -> None:
        self._graph, self._job_id = graph, job_id
        self.below: dict[str, list[str]] = {}
        self.counted: dict[str, Counter[str]] = {}
        self.examples: dict[str, str] = {}
        self.wanted, self.near = {job_id}, set[Near]()
        self.may_search = self._lacks_children = False
        tops = set[str]()
        # Climb to the flow's last jobs, then lay out their descendants. Repeat until nothing new is found, because a
        # descendant may have other parents, which may lead to more last jobs.
        while more := self._tops_above([job_id, *filter(graph.jobs.__contains__, self.below)]) - tops:
            tops |= more
            self._descend(tops)
        # Without `keep_info`, a completed job has no record of its parents. Its parents have lower ids and list it as a
        # child, so read the preceding ids to find them.
        if len(tops) == 1 and graph.state(top := min(tops)) == "completed" and not graph.parents[top]:
            self.near.add((top, -REACH, 0))
            self.wanted.update(parent for job in graph.jobs.values() for _, parent in job.parents[:1])
            # If the job lists no completed children, search for them too. A completed parent forgets its children after
            # a day, and then only the children record the relation.
            self._lacks_children |= not graph.jobs[top].processed.total
        # If the flow has more last jobs, they are siblings of those found and so have nearby ids.
        reach = REACH if len(tops) > 1 else 1
        self.near.update((top_id, -reach, reach) for top_id in sorted(tops)[:: REACH // 2])
        members = [key for key in self.below if key in graph.jobs and self._lacks_children]
        self.last = max((child for member in members for child in (member, *graph.children[member])), default="")

    def _tops_above(self, jobs: Iterable[str]) -> set[str]:
        graph, reached, tops = self._graph, list(jobs), set[str]()
        seen = set(reached)
        for job_id in reached:
            parents = list(graph.parents[job_id])
            above_first = next(iter(graph.parents[parents[0]]), None) if parents else None
            if len(parents) > FEW and (parents[0] not in graph.jobs or above_first):
                # Follow only the first parent: the others are in the same large group, and are counted under that
                # group's parent.
                del parents[1:]
            self.wanted.update(parents)
            found = [parent for parent in parents if parent in graph.jobs]
            if not found:
                tops.add(job_id)
            reached += (parent for parent in found if parent not in seen)
            seen.update(found)
        return tops

    def _descend(self, tops: set[str]) -> None:
        graph, branches = self._graph, 0
        self.below, self.counted = {_TOP: []}, {}
        must_show, job_id = {_TOP}, self._job_id
        while job_id not in must_show:
            must_show.add(job_id)
            job_id = next(iter(graph.parents[job_id]), _TOP)
        order = [_TOP]
        for parent in order:
            members = sorted(graph.children[parent] if parent else tops)
            total = graph.count_children(parent) if parent else len(tops)
            dead = [member for member in members if graph.state(member) == "dead"]
            must_show.update(dead[:1] if parent in must_show else ())
            chosen = must_show.intersection(members)
            if branches < _MAX_BRANCHES and len(order) < _MAX_JOBS:
                chosen.update(members if total <= FEW else (*members[:1], *dead[:_DEAD_SHOWN]))
                if len(members) < (total if total <= FEW else 1):
                    self._add_child_ranges(parent)
            branches += max(len(chosen) - 1, 0)
            self.below[parent] = sorted(chosen)
            order += (member for member in sorted(chosen) if member not in self.below)
            self.below |= {member: [] for member in chosen if member not in self.below}
            self.wanted |= chosen
            if total > len(chosen):
                self.counted[_REST + parent] = self._count_rest(parent, members, chosen, total)
        for key in self.counted:
            siblings = self.below[key[1:]]
            shared = (
                child for sibling in siblings[:1] for child in self.below[sibling] if len(graph.parents[child]) > 1
            )
            self.below[key] = list(shared)
            siblings.append(key)

    def _add_child_ranges(self, parent: str) -> None:
        """Add the id ranges in which a parent's missing children are likely to be.

        Siblings have consecutive ids, which are followed by the ids of the first sibling's children.
        """
        graph = self._graph
        self._lacks_children = True
        self.near.update([(parent, 1, FEW)], ((child, -FEW, FEW) for child in graph.children[parent]))
        if above := next(iter(graph.parents[parent]), _TOP):
            siblings = graph.count_children(above)
            self.near.add((min(graph.children[above]), siblings, siblings + FEW))
        # Fall back to searching the queues if the parent is a flow's last job. Its id may have been assigned in
        # advance, by its sender or by a job that gathers it, and then its children's ids are not nearby.
        self.may_search |= above not in graph.jobs or graph.jobs[above].gathers

    def _count_rest(self, parent: str, members: list[str], chosen: set[str], total: int) -> Counter[str]:
        graph, rest = self._graph, total - len(chosen)
        if (job := graph.jobs.get(parent)) is None:
            return Counter(_kind(graph.state(member)) for member in members if member not in chosen)
        shown = Counter(map(graph.state, chosen))
        # A child stays in its parent's list of failed children while it is being retried. So count the children in that
        # list as dead only if the parent is dead too.
        dead = min(max(job.ignored.total + job.failed.total * (job.state == "dead") - shown["dead"], 0), rest)
        completed = rest if job.state == "completed" else max(job.processed.total - shown["completed"], 0)
        completed = min(completed, rest - dead)
        return Counter(completed=completed, dead=dead, unfinished=rest - completed - dead)

    def fold_chains(self) -> None:
        """Collapse each long run of chained jobs that are all in the same state into a count."""
        graph, waiting = self._graph, Counter(child for children in self.below.values() for child in children)

        def is_link(key: str) -> bool:
            is_cause = graph.state(key) == "dead" and "dead" not in map(graph.state, self.below[key])
            is_job = key not in self.counted and key not in (_TOP, self._job_id) and key not in self.below[_TOP]
            return is_job and not is_cause and len(self.below[key]) <= 1 and waiting[key] == 1

        for last in list(self.below):
            stretch = [last] if last in self.below and is_link(last) else []
            while stretch and (before := self.below[stretch[-1]]) and is_link(before[0]):
                if graph.state(before[0]) != graph.state(last):
                    break
                stretch += before
            if len(stretch) > FEW:
                self.counted[last] = Counter({_kind(graph.state(last)): len(stretch)})
                self.examples[last] = stretch[len(stretch) // 2]
                self.below[last] = [self.below.pop(key) for key in stretch[1:]][-1]

    def levels(self) -> dict[str, int]:
        """Return the level of each job or summary in the picture.

        Each is placed on the highest level that is below all its parents. Within a level, siblings are adjacent.
        """
        waiting = Counter(child for children in self.below.values() for child in children)
        depths, order = defaultdict[str, int](int), [_TOP]
        for key in order:
            for child in self.below[key]:
                depths[child] = max(depths[child], depths[key] + 1)
                waiting[child] -= 1
                if not waiting[child]:
                    order.append(child)
        deepest = max(depths.values())
        return {key: deepest - depths[key] for key in sorted(order[1:], key=lambda key: -depths[key])}
