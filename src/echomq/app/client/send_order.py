"""Keeps the order of jobs that are sent together to ordered lanes.

A lane sorts the jobs that have arrived by their ids. So its jobs must both get their ids and arrive in the order given.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from echomq.app.client.planned import Send
from echomq.identity.minter import minter

Lanes: TypeAlias = set[tuple[str, str | None]]
"""Each lane's queue and name."""


def ordered_lanes(job: Send) -> Lanes:
    """Return the ordered lanes of a job and of all the jobs that it waits for."""
    lanes: Lanes = {(job.queue, job.options.lane)} if job.options.lane_ordered else set()
    for child in job.children:
        lanes |= ordered_lanes(child.job)
    return lanes


def any_ordered(jobs: Iterable[Send]) -> bool:
    """Return whether any of the jobs has `ordered_lanes`. Every bulk send asks, so this builds no sets."""
    found = list(jobs)
    for job in found:
        if job.options.lane_ordered:
            return True
        if job.children:
            found += [child.job for child in job.children]
    return False


def sections(jobs: Sequence[Send]) -> Iterator[slice]:
    """Split jobs into sections, to be sent one after the other. Within one, flows may go last and side by side.

    A section ends before a job that shares an ordered lane with one of the section's flows.
    """
    start = 0
    of_flows: Lanes = set()
    for at, job in enumerate(jobs):
        lanes = ordered_lanes(job)
        if not lanes.isdisjoint(of_flows):
            yield slice(start, at)
            start = at
            of_flows.clear()
        if job.children:
            of_flows |= lanes
    yield slice(start, len(jobs))


def with_ids(job: Send) -> Send:
    """Give all jobs of a flow their ids now, so that they sort before later jobs whenever the flow is sent."""
    # Numbered as `flow_sending` does it: consecutively, and siblings together.
    ids = iter(minter.mint_many(_size(job)))

    def numbered(each: Send, job_id: str) -> Send:
        siblings = [(child, next(ids)) for child in each.children]
        children = tuple(replace(child, job=numbered(child.job, child_id)) for child, child_id in siblings)
        return replace(each, options=replace(each.options, id=each.options.id or job_id), children=children)

    return numbered(job, next(ids))


def _size(job: Send) -> int:
    return 1 + sum(_size(child.job) for child in job.children)
