"""The whole flow of a job, folded to a size that can be read. `flow_graph.py` finds its jobs.

Of a large group it shows the first member, a few dead ones and the way to the job that was asked about, and counts the
rest. So it does for every group once the picture is full. A long chain of jobs in one state is counted too.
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
from echomq.app.inspect.row_words import state_word
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import failed_children
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import JobDetails, details

_DEAD_SHOWN: Final = 3
_MOST_BRANCHES: Final = 40
_MOST_JOBS: Final = 250
_CHILDREN_KEPT_MS: Final = 86_400_000
"""How long a completed parent knows its children. `expire_parent_keys.lua` has the same number."""
_TOP: Final = ""
"""Stands for the parent of a flow's last jobs. A chain that ends with a group has several."""
_REST: Final = "+"
"""Before a parent's id, it stands for its children that are only counted."""


@dataclass(frozen=True, slots=True)
class FlowPart:
    """A job in the picture of a flow, or several that are only counted."""

    job: JobInfo | None
    """The job, without `why`, `steps` and `timeline`. None if the part is a count."""
    level: int
    """Its place in the order of the flow, from 0. A parent's is higher than its children's."""
    after: tuple[int, ...]
    """The parts that it waits for, by their places in the list."""
    completed: int = 0
    """How many of the counted jobs have completed."""
    dead: int = 0
    """How many are dead."""
    unfinished: int = 0
    """How many have not ended."""
    parent: str | None = None
    """If it counts members of a group: the id of their parent."""
    example: str | None = None
    """If it counts a stretch of a chain: the id of the job in the middle."""

    @property
    def has_failed(self) -> bool:
        """Whether the job is dead or retrying by an error of its own, and not by a child's."""
        if (job := self.job) is None or failed_children(job.error):
            return False
        return state_word(job) in ("dead", "retrying")

    @property
    def words(self) -> str:
        """How the job is doing, or the counted ones, such as "retrying" or "97 completed, 2 dead"."""
        if (job := self.job) is None:
            counts = {"completed": self.completed, "dead": self.dead, "unfinished": self.unfinished}
            return ", ".join(f"{count:,} {kind}" for kind, count in counts.items() if count)
        if job.state is State.DEAD:
            return "dead" if self.has_failed else "dead, as a child failed"
        if job.waits_for:
            return f"waits: {job.waits_for.replace(':', ' ', 1)}"
        return "deleted" if job.state is State.ABSENT else state_word(job).replace("_", " ")


def may_be_in_a_flow(seen: JobDetails) -> bool:
    """Whether it is worth looking for a job's flow. Without `keep_info`, a completed job knows of no parent."""
    job = seen.job
    has_forgotten = job.state is State.COMPLETED and job.now_ms - (job.finished_ms or 0) >= _CHILDREN_KEPT_MS
    return bool(job.parent) or seen.outstanding is not None or "child_news" in seen.row or has_forgotten


def flow_picture(queue: str, job_id: str, scope: Scope) -> Plan[list[FlowPart]]:
    """Return the parts of a job's flow by level. It is empty if the job is in no flow."""
    graph = FlowGraph(queue, job_id, scope)
    shape = _Shape(graph, job_id)
    while (yield from graph.read(shape.wanted, shape.near, shape.last, may_search=shape.may_search)):
        shape = _Shape(graph, job_id)
    if len(shape.below) < 3:  # the job and `_TOP`
        return []
    shape.fold_chains()
    levels = shape.levels()
    order = {key: place for place, key in enumerate(levels)}

    def part(key: str) -> Plan[FlowPart]:
        level, after = levels[key], tuple(order[each] for each in shape.below[key])
        if (counts := shape.counted.get(key)) is None:
            return FlowPart((yield from _described(graph, key, queue)), level, after)
        parent = (key[1:] or None) if key.startswith(_REST) else None
        numbers = (counts["completed"], counts["dead"], counts["unfinished"])
        return FlowPart(None, level, after, *numbers, parent, shape.examples.get(key))

    return (yield from together(map(part, levels)))


def _described(graph: FlowGraph, job_id: str, usual_queue: str) -> Plan[JobInfo]:
    queue = graph.jobs[job_id].queue if job_id in graph.jobs else usual_queue
    if job_id in graph.jobs:
        seen: JobDetails = yield details(queue, job_id, logs=1, children=1)
        if seen.row or seen.result_ms is not None:
            return info_of_row(replace(seen.job, result=seen.result.value, result_bytes=seen.result.size))
    return JobInfo(job_id, queue, State.COMPLETED if graph.state(job_id) == "completed" else State.ABSENT)


def _kind(state: str) -> str:
    return state if state in ("completed", "dead") else "unfinished"


class _Shape:
    """What to show of the jobs that have been read, and what to read next.

    `below` has each part with the parts that it waits for, and `counted` the numbers of those that are counts.
    """

    def __init__(self, graph: FlowGraph, job_id: str) -> None:
        self._graph, self._job_id = graph, job_id
        self.below: dict[str, list[str]] = {}
        self.counted: dict[str, Counter[str]] = {}
        self.examples: dict[str, str] = {}
        self.wanted, self.near = {job_id}, set[Near]()
        self.may_search = self._lacks_children = False
        tops = set[str]()
        # A job below may have further parents, which are last jobs too.
        while more := self._tops_above([job_id, *filter(graph.jobs.__contains__, self.below)]) - tops:
            tops |= more
            self._descend(tops)
        # Without `keep_info`, a completed job has forgotten its parents. They have lower ids, and list it.
        if len(tops) == 1 and graph.state(top := min(tops)) == "completed" and not graph.parents[top]:
            self.near.add((top, -REACH, 0))
            self.wanted.update(parent for job in graph.jobs.values() for _, parent in job.parents[:1])
            self._lacks_children |= not graph.jobs[top].processed.total  # after a day, only they know of it
        reach = REACH if len(tops) > 1 else 1  # other last jobs are its siblings
        self.near.update((each, -reach, reach) for each in sorted(tops)[:: REACH // 2])
        members = [each for each in self.below if each in graph.jobs and self._lacks_children]
        self.last = max((child for each in members for child in (each, *graph.children[each])), default="")

    def _tops_above(self, jobs: Iterable[str]) -> set[str]:
        graph, reached, tops = self._graph, list(jobs), set[str]()
        seen = set(reached)
        for job_id in reached:
            parents = list(graph.parents[job_id])
            above_first = next(iter(graph.parents[parents[0]]), None) if parents else None
            if len(parents) > FEW and (parents[0] not in graph.jobs or above_first):
                del parents[1:]  # the others are in the same large group, which their own parent counts
            self.wanted.update(parents)
            found = [each for each in parents if each in graph.jobs]
            if not found:
                tops.add(job_id)
            reached += (each for each in found if each not in seen)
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
            dead = [each for each in members if graph.state(each) == "dead"]
            must_show.update(dead[:1] if parent in must_show else ())
            chosen = must_show.intersection(members)
            if branches < _MOST_BRANCHES and len(order) < _MOST_JOBS:
                chosen.update(members if total <= FEW else (*members[:1], *dead[:_DEAD_SHOWN]))
                if len(members) < (total if total <= FEW else 1):
                    self._look_for_children(parent)
            branches += max(len(chosen) - 1, 0)
            self.below[parent] = sorted(chosen)
            order += (each for each in sorted(chosen) if each not in self.below)
            self.below |= {each: [] for each in chosen if each not in self.below}
            self.wanted |= chosen
            if total > len(chosen):
                self.counted[_REST + parent] = self._count_rest(parent, members, chosen, total)
        for key in self.counted:
            siblings = self.below[key[1:]]
            shared = (child for each in siblings[:1] for child in self.below[each] if len(graph.parents[child]) > 1)
            self.below[key] = list(shared)
            siblings.append(key)

    def _look_for_children(self, parent: str) -> None:
        """Siblings have consecutive ids, and after them come the children of the first."""
        graph = self._graph
        self._lacks_children = True
        self.near.update([(parent, 1, FEW)], ((each, -FEW, FEW) for each in graph.children[parent]))
        if above := next(iter(graph.parents[parent]), _TOP):
            siblings = graph.count_children(above)
            self.near.add((min(graph.children[above]), siblings, siblings + FEW))
        # The last job of a flow may have got its id beforehand, from its sender or from a job that gathers it.
        self.may_search |= above not in graph.jobs or graph.jobs[above].gathers

    def _count_rest(self, parent: str, members: list[str], chosen: set[str], total: int) -> Counter[str]:
        graph, rest = self._graph, total - len(chosen)
        if (job := graph.jobs.get(parent)) is None:
            return Counter(_kind(graph.state(each)) for each in members if each not in chosen)
        shown = Counter(map(graph.state, chosen))
        # A failed child stays on record while it is retried, and then its parent is not dead.
        dead = min(max(job.ignored.total + job.failed.total * (job.state == "dead") - shown["dead"], 0), rest)
        completed = rest if job.state == "completed" else max(job.processed.total - shown["completed"], 0)
        completed = min(completed, rest - dead)
        return Counter(completed=completed, dead=dead, unfinished=rest - completed - dead)

    def fold_chains(self) -> None:
        """Count the jobs of each long stretch in which one follows another, all in the same state."""
        graph, waiting = self._graph, Counter(each for children in self.below.values() for each in children)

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
                self.below[last] = [self.below.pop(each) for each in stretch[1:]][-1]

    def levels(self) -> dict[str, int]:
        """Return each part's level, as late as its parents allow. Within a level, siblings stand together."""
        waiting = Counter(each for children in self.below.values() for each in children)
        depths, order = defaultdict[str, int](int), [_TOP]
        for key in order:
            for child in self.below[key]:
                depths[child] = max(depths[child], depths[key] + 1)
                waiting[child] -= 1
                if not waiting[child]:
                    order.append(child)
        deepest = max(depths.values())
        return {key: deepest - depths[key] for key in sorted(order[1:], key=lambda key: -depths[key])}
