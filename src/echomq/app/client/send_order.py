"""Keeps the order of jobs that are sent together to ordered lanes.

A lane sorts by id, but only among the jobs that have arrived. Its jobs must therefore be assigned ids, and also arrive,
in the given order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from echomq.app.client.planned import Planned, Send
from echomq.identity.id_format import JOB, encode, parse
from echomq.identity.minter import minter

Lanes: TypeAlias = set[tuple[str, str | None]]
"""A set of lanes, as (queue, lane name) pairs."""


def ordered_lanes(job: Send) -> Lanes:
    """Return the ordered lanes of a job and of all the jobs that it waits for."""
    lanes: Lanes = {(job.queue, job.options.lane)} if job.options.lane_ordered else set()
    for child in job.children:
        lanes |= ordered_lanes(child.job)
    return lanes


def any_ordered(jobs: Iterable[Send]) -> bool:
    """Return whether any job or descendant is in an ordered lane. Every bulk send calls this, so it builds no sets."""
    found = list(jobs)
    for job in found:
        if job.options.lane_ordered:
            return True
        if job.children:
            found += [child.job for child in job.children]
    return False


def sections(jobs: Sequence[Send]) -> Iterator[slice]:
    """Split jobs into sections that must be sent one after another, to keep the order of ordered lanes.

    Within a section, flows may be sent concurrently and after the plain jobs, so a later job could overtake a flow. To
    prevent that, a new section starts at any job that shares an ordered lane with a flow in the current section.
    """
    start = 0
    flow_lanes: Lanes = set()
    for at, job in enumerate(jobs):
        lanes = ordered_lanes(job)
        if not lanes.isdisjoint(flow_lanes):
            yield slice(start, at)
            start = at
            flow_lanes.clear()
        if job.children:
            flow_lanes |= lanes
    yield slice(start, len(jobs))


def with_ids(job: Send) -> Send:
    """Assign ids to all jobs of a flow now, so that they sort before later jobs no matter when the flow is sent."""
    # The numbering matches `flow_sending`: ids are consecutive, and siblings get adjacent ids.
    ids = iter(minter.mint_many(_size(job)))

    def numbered(send: Send, job_id: str) -> Send:
        siblings = [(child, next(ids)) for child in send.children]
        children = tuple(replace(child, job=numbered(child.job, child_id)) for child, child_id in siblings)
        return replace(send, options=replace(send.options, id=send.options.id or job_id), children=children)

    return numbered(job, next(ids))


def with_minted_ids(tops: Sequence[Planned]) -> tuple[list[Planned], str]:
    """Like `with_ids`, for all the last jobs of a flow.

    The first one's id is returned separately, because in its options it would count as the sender's own choice.
    """
    first, *others = with_ids(replace(tops[0].job, children=tuple(tops))).children
    job = replace(first.job, options=tops[0].job.options)
    return [replace(first, job=job), *others], first.job.options.id or ""


def with_later_ids(siblings: Sequence[Planned], step: int) -> tuple[Planned, ...]:
    """Raise the ids that `with_ids` gave these jobs and their descendants by `step`. They still sort before new ids."""

    def raised(send: Send) -> Send:
        job_id = send.options.id and encode(JOB, parse(send.options.id).snowflake + step)
        return replace(send, options=replace(send.options, id=job_id), children=with_later_ids(send.children, step))

    return tuple(replace(sibling, job=raised(sibling.job)) for sibling in siblings)


def _size(job: Send) -> int:
    return 1 + sum(_size(child.job) for child in job.children)
