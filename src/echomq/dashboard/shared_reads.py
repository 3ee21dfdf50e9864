"""The readings that several pages use. Each asks only the queues whose counts say that there is something."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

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
"""How many jobs a page looks at in one search."""
_AT_ONCE: Final = 100
"""Explaining thousands of queues in one go would hold up the pages."""


def scan(visit: Visit) -> int:
    """Return how many of a queue's failed jobs a page has time for."""
    return 50 if visit.preview else SCAN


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


def failed(visit: Visit, times: TimeRange, error: str | None = None) -> tuple[Sequence[FailureInfo], Sequence[str]]:
    """Return the groups of failures, the largest first, and the queues that were read only in part."""
    names = [each.name for each in queues(visit) if each.dead or each.failing]
    return visit.read(("failures", visit.queue, times, error), lambda: failures(names, times, scan(visit), error))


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
