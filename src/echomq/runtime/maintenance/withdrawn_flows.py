"""Tells whether the default retention may delete the jobs of a flow, which can span queues (protocol §7)."""

from __future__ import annotations

from echomq.protocol import queue_index
from echomq.protocol.call import Plan
from echomq.protocol.composition import or_refusal, together
from echomq.protocol.views.relatives import Place, Relatives, failed_children, relatives


def withdrawn_flow(start: Place) -> Plan[dict[Place, bool]]:
    """Map a job, and those that a retry would run with it, to whether all of them were cancelled or have expired."""
    jobs: dict[Place, Relatives] = {}
    new = yield from relatives(start[0], [start[1]])
    while new:
        jobs |= new
        known = {job_id for _, job_id in jobs}
        parents = {parent for job in new.values() for parent in job.parents} - jobs.keys()
        reads = [relatives(queue, [parent]) for queue, parent in parents]
        reads += [_children(*place, known) for place, job in new.items() if job.has_failed_children]
        new = {place: job for found in (yield from together(reads)) for place, job in found.items()}
    return dict.fromkeys((start, *jobs), all(job.dead and not job.failed for job in jobs.values()))


def _children(queue: str, parent: str, known: set[str]) -> Plan[dict[Place, Relatives]]:
    """Read the children that killed a parent. It doesn't record their queues."""
    ids = {*(yield from failed_children(queue, parent))} - known
    found = yield from relatives(queue, [*ids])
    if elsewhere := [*ids - {job_id for _, job_id in found}]:
        for other in (yield from queue_index.candidates()):
            if isinstance(more := (yield from or_refusal(relatives(other, elsewhere))), dict):
                found |= more
    return found
