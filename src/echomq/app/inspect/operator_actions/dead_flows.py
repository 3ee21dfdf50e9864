"""Find the dead jobs that must be retried along with a given job, so that its flow does not stay stuck.

Retrying a job also retries the children whose failure killed it, and the parents that die with it, except cancelled
parents. The same rule applies recursively to each of those jobs.

If a schedule forbids overlap, only one run can be retried at a time. The others and their flows stay dead.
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
    """The full effect of retrying some jobs, including the other jobs in their flows."""

    levels: list[list[Place]]
    """The jobs to retry, in groups that must be retried in this order."""
    along: set[Place]
    """The jobs in `levels` that were not requested, but must be retried too."""
    cancelled: set[Place]
    withdrawn: set[Place]
    """The jobs in `levels` that were cancelled or have expired, or that belong to a flow with such a job."""
    failed: set[Place]
    """The requested jobs that can be retried, and are not `withdrawn`."""
    refused: dict[Place, Place]
    """The requested jobs that cannot be retried, because of a deleted child or an own id that another job has taken.

    Each maps to the job of its flow whose retry the server refuses for that reason.
    """
    overlapping: dict[Place, Place]
    """The requested jobs that must wait for another run of a schedule. Each maps to the run that it belongs to."""
    withdrawals: set[str]
    """The ids of the jobs in these flows that were themselves cancelled or have expired."""


def revival(chosen: Collection[Place], scope: Scope, wanted: Collection[str] = ()) -> Plan[Revival]:
    """Read the flows of the chosen jobs, and work out what a retry would do. Nothing is changed.

    The cancelled and expired jobs whose ids are in `wanted` do not count as withdrawn.
    """
    flows = _Flows(scope)
    yield from flows.read(chosen)
    jobs, asked = flows.jobs, set(chosen)
    dead = [place for place in chosen if place in jobs and jobs[place].dead]
    yield from flows.explore(dead)
    hopeless = flows.hopeless() | flows.replaced()
    waiting = flows.overlapping(flows.reach(dead, hopeless), wanted)
    left = hopeless | waiting
    reached = flows.reach(dead, left)
    along = {place for place in reached - asked if jobs[place].dead}
    order = flows.in_order([*(place for place in chosen if place not in left), *sorted(reached - asked)])
    levels = [[place for place in level if place in asked or place in along] for level in order]
    cancelled = {place for place in reached if jobs[place].cancelled}
    withdrawn = {place for place in flows.withdrawn(reached, wanted) if jobs[place].dead}
    refused = {place: hopeless[place] for place in dead if place in hopeless}
    overlapping = {place: waiting[place] for place in dead if place in waiting}
    failed, withdrawals = set(dead) - withdrawn - left.keys(), {place[1] for place in jobs if jobs[place].withdrawn}
    return Revival(levels, along, cancelled, withdrawn, failed, refused, overlapping, withdrawals)


class _Flows:
    """The jobs that have been read so far while planning a retry, and their parent and child links."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._queues: list[str] | None = None
        self._children: dict[Place, list[Place]] = {}
        self._climbed: set[Place] = set()
        self.jobs: dict[Place, Relatives] = {}

    def read(self, places: Iterable[Place]) -> Plan[None]:
        by_queue: defaultdict[str, list[str]] = defaultdict(list)
        for queue, job_id in dict.fromkeys(places):
            if (queue, job_id) not in self.jobs:
                by_queue[queue].append(job_id)
        for found in (yield from together(relatives(*queue_and_ids) for queue_and_ids in by_queue.items())):
            self.jobs |= found

    def near(self, place: Place) -> list[Place]:
        """Return the parents and children that must be retried along with a job."""
        above = [
            parent for parent in self.jobs[place].parents if parent in self.jobs and not self.jobs[parent].cancelled
        ]
        return above + self._children.get(place, [])

    def reach(self, start: Iterable[Place], left: Collection[Place]) -> set[Place]:
        """Return the `start` jobs and all that must be retried along with them, without those that are `left` dead."""
        reached = frontier = {place for place in start if place not in left}
        while frontier := {near for place in frontier for near in self.near(place) if near not in left} - reached:
            reached |= frontier
        return reached

    def explore(self, start: Collection[Place]) -> Plan[None]:
        """Read all jobs that must be retried along with the `start` jobs, one generation at a time."""
        seen, frontier = set(start), set(start)
        while frontier := {place for place in frontier if not self.jobs[place].lacks_a_child}:
            yield from self._read_ancestors(frontier)
            yield from self._read_children([place for place in frontier if self.jobs[place].has_failed_children])
            frontier = {near for place in frontier for near in self.near(place)} - seen
            seen |= frontier

    def _read_ancestors(self, places: set[Place]) -> Plan[None]:
        """Read up to the flow's last job, even past cancelled parents, since that job has the flow's own id."""
        while places := {up for place in places & self.jobs.keys() for up in self.jobs[place].parents} - self._climbed:
            self._climbed |= places
            yield from self.read(place for place in places if place[0].startswith(self._scope[0]))

    def _read_children(self, parents: Sequence[Place]) -> Plan[None]:
        """Find and read the failed children of these parents.

        A parent does not record its children's queues. Most children are in the parent's queue or in a sibling's.
        """
        ids = dict(zip(parents, (yield from together(failed_children(*parent) for parent in parents)), strict=True))
        yield from self.read((queue, child) for (queue, _), children in ids.items() for child in children)
        queue_of = {
            child: queue for (queue, _), children in ids.items() for child in children if (queue, child) in self.jobs
        }
        missing = {child for children in ids.values() for child in children} - queue_of.keys()
        while missing:
            if self._queues is None:
                self._queues = [*self._scope[1], *(yield from others_listed(*self._scope))]
            for queue in (yield from queues_with(child := missing.pop(), self._queues)):
                yield from self.read((queue, job_id) for job_id in (child, *missing))
                queue_of |= {job_id: queue for job_id in (child, *missing) if (queue, job_id) in self.jobs}
                missing -= queue_of.keys()
        for parent, children in ids.items():
            self._children[parent] = [(queue_of[child], child) for child in children if child in queue_of]

    def in_order(self, places: Iterable[Place]) -> list[list[Place]]:
        """Order the jobs for retrying: parents first, so that a parent is waiting again before a child can die again.

        A job that gathers comes after its children instead, because it runs at once and dies if a child is dead.
        """
        remaining, jobs = dict.fromkeys(places), self.jobs
        first: list[list[Place]] = []
        last: list[list[Place]] = []
        while remaining:
            tops = [
                place for place in remaining if place not in jobs or remaining.keys().isdisjoint(jobs[place].parents)
            ]
            level = tops or list(remaining)  # only corrupt data has a cycle
            gather = {place for place in level if place in jobs and jobs[place].gathers}
            first.append([place for place in level if place not in gather])
            last.insert(0, sorted(gather))
            for place in level:
                del remaining[place]
        return first + last

    def withdrawn(self, places: set[Place], wanted: Collection[str]) -> set[Place]:
        """Find those of `places` that were cancelled or have expired, or are linked to such a job through others."""
        linked_to: defaultdict[Place, list[Place]] = defaultdict(list)
        for place in places:
            for relative in (*self.jobs[place].parents, *self._children.get(place, ())):
                linked_to[relative].append(place)
        found = {place for place, job in self.jobs.items() if job.withdrawn and place[1] not in wanted}
        frontier = set(found)
        while frontier := {place for relative in frontier for place in linked_to.get(relative, ())} - found:
            found |= frontier
        return found & places

    def replaced(self) -> dict[Place, Place]:
        """Map each job whose own id another job has taken, and its descendants, to that job."""
        return self._with_descendants(place for place, job in self.jobs.items() if job.replaced)

    def overlapping(self, places: set[Place], wanted: Collection[str]) -> dict[Place, Place]:
        """Map each run among `places` that must wait for another run of its schedule, and its descendants, to that run.

        The oldest run of an idle schedule goes first. Withdrawn runs go last, because the caller may leave them out.
        """
        runs, withdrawn = {place for place in places if self.jobs[place].schedule}, self.withdrawn(places, wanted)
        first: dict[tuple[str, str | None], Place] = {}
        for run in sorted(runs, key=lambda run: (run in withdrawn, run)):
            if not self.jobs[run].schedule_is_busy:
                first.setdefault((run[0], self.jobs[run].schedule), run)
        return self._with_descendants(runs.difference(first.values()))

    def _with_descendants(self, tops: Iterable[Place]) -> dict[Place, Place]:
        found = {place: place for place in tops}
        while below := {
            place: found[parent]
            for place, job in self.jobs.items()
            for parent in job.parents
            if parent in found and place not in found
        }:
            found |= below
        return found

    def hopeless(self) -> dict[Place, Place]:
        """Find the jobs that would wait forever if retried, because a job that they depend on was deleted.

        Each maps to the deleted job's parent, which is either the job itself or one of its descendants.
        """
        found = {place: place for place, job in self.jobs.items() if job.lacks_a_child}
        frontier = dict(found)
        while frontier := {
            parent: why for child, why in frontier.items() for parent in self.jobs[child].parents if parent not in found
        }:
            frontier = {place: why for place, why in frontier.items() if place in self.jobs}
            found |= frontier
        return found
