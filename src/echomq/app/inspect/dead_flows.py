"""Find the dead jobs that must run again with a retried one, or its flow would stay stuck.

A job takes along the children that have failed it, and the parents that die with it unless they were cancelled. Each of
those does the same.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from echomq.app.inspect.queue_names import Scope, others_listed, queues_with
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.views.relatives import Place, Relatives, failed_children, relatives


@dataclass(frozen=True, slots=True)
class Revival:
    """What retrying some jobs comes to."""

    levels: list[list[Place]]
    """The jobs to retry, one level after the other."""
    along: set[Place]
    """Those of them that were not asked for."""
    cancelled: set[Place]
    refused: dict[Place, Place]
    """Jobs that were asked for but can never run, each with the job at or below it whose child is deleted."""


def revival(chosen: Collection[Place], scope: Scope) -> Plan[Revival]:
    """Read the flows of the chosen jobs. Nothing is changed."""
    flows = _Flows(scope)
    yield from flows.read(chosen)
    jobs, asked = flows.jobs, set(chosen)
    dead = [place for place in chosen if place in jobs and jobs[place].dead]
    yield from flows.explore(dead)
    hopeless = flows.hopeless()
    reached = {place for place in dead if place not in hopeless}
    edge = set(reached)
    while edge := {near for place in edge for near in flows.near(place) if near not in hopeless} - reached:
        reached |= edge
    along = {place for place in reached - asked if jobs[place].dead}
    order = flows.in_order([*(place for place in chosen if place not in hopeless), *sorted(reached - asked)])
    levels = [[place for place in level if place in asked or place in along] for level in order]
    cancelled = {place for place in reached if jobs[place].cancelled}
    return Revival(levels, along, cancelled, {place: hopeless[place] for place in dead if place in hopeless})


class _Flows:
    """The parts of flows that have been read."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._queues: list[str] | None = None
        self._children: dict[Place, list[Place]] = {}
        self.jobs: dict[Place, Relatives] = {}

    def read(self, places: Iterable[Place]) -> Plan[None]:
        by_queue: defaultdict[str, list[str]] = defaultdict(list)
        for queue, job_id in dict.fromkeys(places):
            if (queue, job_id) not in self.jobs:
                by_queue[queue].append(job_id)
        for found in (yield from together(relatives(*each) for each in by_queue.items())):
            self.jobs |= found

    def near(self, place: Place) -> list[Place]:
        """Return the jobs that a job takes along."""
        above = [each for each in self.jobs[place].parents if each in self.jobs and not self.jobs[each].cancelled]
        return above + self._children.get(place, [])

    def explore(self, start: Collection[Place]) -> Plan[None]:
        """Read all that these jobs take along, a generation at a time."""
        seen, edge = set(start), set(start)
        while edge := {place for place in edge if not self.jobs[place].lacks_a_child}:
            above = (each for place in edge for each in self.jobs[place].parents)
            yield from self.read(each for each in above if each[0].startswith(self._scope[0]))
            yield from self._read_children([place for place in edge if self.jobs[place].has_failed_children])
            edge = {near for place in edge for near in self.near(place)} - seen
            seen |= edge

    def _read_children(self, parents: Sequence[Place]) -> Plan[None]:
        """A parent does not record its children's queues. Most are in its own, or in the same as a sibling."""
        ids = dict(zip(parents, (yield from together(failed_children(*each) for each in parents)), strict=True))
        yield from self.read((queue, child) for (queue, _), children in ids.items() for child in children)
        queue_of = {child: queue for (queue, _), some in ids.items() for child in some if (queue, child) in self.jobs}
        missing = {child for children in ids.values() for child in children} - queue_of.keys()
        while missing:
            if self._queues is None:
                self._queues = [*self._scope[1], *(yield from others_listed(*self._scope))]
            for queue in (yield from queues_with(child := missing.pop(), self._queues)):
                yield from self.read((queue, each) for each in (child, *missing))
                queue_of |= {each: queue for each in (child, *missing) if (queue, each) in self.jobs}
                missing -= queue_of.keys()
        for parent, children in ids.items():
            self._children[parent] = [(queue_of[child], child) for child in children if child in queue_of]

    def in_order(self, places: Iterable[Place]) -> list[list[Place]]:
        """Put a flow's parent before its children, so that it waits again before one of them can die again.

        A job that gathers comes after its children instead: it runs at once, and dies if it finds one of them dead.
        """
        left, jobs = dict.fromkeys(places), self.jobs
        first: list[list[Place]] = []
        last: list[list[Place]] = []
        while left:
            tops = [place for place in left if place not in jobs or left.keys().isdisjoint(jobs[place].parents)]
            level = tops or list(left)  # only damaged data has a circle
            gather = {place for place in level if place in jobs and jobs[place].gathers}
            first.append([place for place in level if place not in gather])
            last.insert(0, sorted(gather))
            for place in level:
                del left[place]
        return first + last

    def hopeless(self) -> dict[Place, Place]:
        """Return the jobs that would wait forever, each with the one that lacks a child."""
        found = {place: place for place, job in self.jobs.items() if job.lacks_a_child}
        edge = dict(found)
        while edge := {up: why for each, why in edge.items() for up in self.jobs[each].parents if up not in found}:
            edge = {place: why for place, why in edge.items() if place in self.jobs}
            found |= edge
        return found
