"""Server reads that several pages share. They skip queues whose counts show that there is nothing to read."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final, NamedTuple

from echomq.app.inspect.failures import FailureInfo, failures
from echomq.app.inspect.jobs import JobInfo, running
from echomq.app.inspect.queues import QueueInfo, queue_infos
from echomq.app.inspect.searching.time_range import TimeRange
from echomq.app.inspect.workers import WorkerInfo, workers
from echomq.app.schedules.schedule_handle import ListedSchedule, listed_schedules
from echomq.dashboard.page_context import Visit
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable
from echomq.protocol.views import failing_jobs

SCAN: Final = 2_000
"""The maximum number of jobs per queue that a page reads for a summary."""
_FIRST_SCAN: Final = 50
"""The number of dead jobs per queue to read first, so that the page has something to show quickly."""
_QUEUES_PER_BATCH: Final = 100
"""How many queues to read per batch. Reading the details of thousands at once would delay other pages."""


class Failed(NamedTuple):
    """The groups of failures, the largest first."""

    groups: Sequence[FailureInfo]
    only_newest: int | None
    """The number of jobs read per queue, or None if all of them were read."""
    growing: bool = False
    """Whether more failed jobs are still being read."""


def queues(visit: Visit) -> Sequence[QueueInfo]:
    """Return the info of the queue in the `queue` parameter, or of all queues if there is none."""
    names = visit.chosen_queues()

    def read() -> Plan[list[QueueInfo]]:
        found: list[QueueInfo] = []
        for start in range(0, len(names), _QUEUES_PER_BATCH):
            found += yield from queue_infos(names[start : start + _QUEUES_PER_BATCH])
        return found

    return visit.read(("queues", visit.queue), read)


def paused(visit: Visit) -> set[str]:
    """Return the names of the paused queues."""
    return {queue.name for queue in queues(visit) if queue.paused}


def active(visit: Visit) -> Sequence[JobInfo]:
    """Return the active jobs, the longest running first."""
    names = [queue.name for queue in queues(visit) if queue.active]
    return visit.read(("active", visit.queue), lambda: running(names))


def serving(visit: Visit) -> Sequence[WorkerInfo]:
    """Return the workers of the selected queues, including workers that have stopped sending heartbeats."""
    names = visit.chosen_queues()
    return visit.read(("workers", visit.queue), lambda: workers(names))


def failed(visit: Visit, times: TimeRange, error: str | None = None) -> Failed:
    """Return the failures in groups. If there are many, return only the newest until the rest have been read."""
    names = [queue.name for queue in queues(visit) if queue.dead or queue.failing or queue.failing_at_least]
    key = (visit.queue, times, error)

    def read(scan: int) -> Plan[Failed]:
        # Even the first read covers every retrying job that a queue counts, so that the two numbers agree.
        groups, unfinished = yield from failures(names, times, scan, error, failing_jobs.MOST)
        return Failed(groups, scan if unfinished or any(group.at_least for group in groups) else None)

    first = visit.read(("first failures", *key), lambda: read(min(_FIRST_SCAN, SCAN)))
    if first.only_newest is None or visit.preview:
        return first
    return visit.read_in_a_moment(("failures", *key), lambda: read(SCAN)) or first._replace(growing=True)


def recurring(visit: Visit, needed: int = sys.maxsize, *, brief: bool = False) -> tuple[Sequence[ListedSchedule], int]:
    """Return the schedules in order of their next run, and their total number.

    The list may be partial, but it includes at least the first `needed` schedules.
    """
    counts = {queue.name: queue.schedules for queue in queues(visit) if queue.schedules}
    is_partial = max(counts.values(), default=0) > needed
    limit = needed if is_partial else sys.maxsize

    def read() -> Plan[list[ListedSchedule]]:
        found = yield from of_readable([listed_schedules(name, limit, brief=brief) for name in counts])
        # Sort by next run only, leaving ties in the server's order. A later read of more schedules then begins with the
        # same schedules in the same order.
        return sorted(found, key=lambda schedule: (schedule.view.next_ms is None, schedule.view.next_ms))

    found = visit.read(("next schedules", visit.queue, limit, brief), read)
    return found, sum(counts.values()) if is_partial else len(found)
