"""The readings that several pages use. Each asks only the queues whose counts say that there is something."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final, NamedTuple

from echomq.app.inspect.failures import FailureInfo, failures
from echomq.app.inspect.jobs import JobInfo, running
from echomq.app.inspect.queues import QueueInfo, queue_infos
from echomq.app.inspect.time_range import TimeRange
from echomq.app.inspect.workers import WorkerInfo, workers
from echomq.app.schedules.schedule_handle import ListedSchedule, listed_schedules
from echomq.dashboard.page_context import Visit
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable

SCAN: Final = 2_000
"""How many of a queue's jobs a page reads to sum them up."""
_GLANCE: Final = 50
"""How many it reads first, to have something to show."""
_AT_ONCE: Final = 100
"""Explaining thousands of queues in one go would hold up the pages."""


class Failed(NamedTuple):
    """The groups of failures, the largest first."""

    groups: Sequence[FailureInfo]
    only_newest: int | None
    """How many jobs of each queue were read, if that is not all."""
    growing: bool = False
    """Whether more of them are being read."""


def queues(visit: Visit) -> Sequence[QueueInfo]:
    """Return the queue that the address names, or all."""
    names = visit.chosen_queues()

    def read() -> Plan[list[QueueInfo]]:
        found: list[QueueInfo] = []
        for start in range(0, len(names), _AT_ONCE):
            found += yield from queue_infos(names[start : start + _AT_ONCE])
        return found

    return visit.read(("queues", visit.queue), read)


def active(visit: Visit) -> Sequence[JobInfo]:
    """Return the active jobs, the longest running first."""
    names = [each.name for each in queues(visit) if each.active]
    return visit.read(("active", visit.queue), lambda: running(names))


def serving(visit: Visit) -> Sequence[WorkerInfo]:
    """Return the workers, alive or not."""
    names = visit.chosen_queues()
    return visit.read(("workers", visit.queue), lambda: workers(names))


def failed(visit: Visit, times: TimeRange, error: str | None = None) -> Failed:
    """Group the failures. If there are many, return the newest few until the others have been read."""
    names, key = [each.name for each in queues(visit) if each.dead or each.failing], (visit.queue, times, error)

    def read(scan: int) -> Plan[Failed]:
        groups, unfinished = yield from failures(names, times, scan, error)
        return Failed(groups, scan if unfinished or any(each.at_least for each in groups) else None)

    first = visit.read(("first failures", *key), lambda: read(min(_GLANCE, SCAN)))
    if first.only_newest is None or visit.preview:
        return first
    return visit.read_in_a_moment(("failures", *key), lambda: read(SCAN)) or first._replace(growing=True)


def recurring(visit: Visit, needed: int = sys.maxsize, *, brief: bool = False) -> tuple[Sequence[ListedSchedule], int]:
    """Return the schedules that are due first, at least `needed` if there are so many, and how many there are."""
    counts = {each.name: each.schedules for each in queues(visit) if each.schedules}
    is_partial = max(counts.values(), default=0) > needed
    most = needed if is_partial else sys.maxsize

    def read() -> Plan[list[ListedSchedule]]:
        found = yield from of_readable([listed_schedules(name, most, brief=brief) for name in counts])
        # Ties stay in the server's order, so that reading more only adds to the end.
        return sorted(found, key=lambda each: (each.view.next_ms is None, each.view.next_ms))

    found = visit.read(("next schedules", visit.queue, most, brief), read)
    return found, sum(counts.values()) if is_partial else len(found)
