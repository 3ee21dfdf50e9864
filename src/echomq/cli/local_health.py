"""`echomq health --here`: check that the workers on this machine are alive and are claiming jobs."""

from __future__ import annotations

import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from echomq.app.inspect.queues import overviews
from echomq.app.inspect.workers import WorkerInfo, process_exists, workers
from echomq.protocol.verbs.declined import was_declined
from echomq.times.milliseconds import MS
from echomq.wire import Connector

SECOND_LOOK_S: Final = 2.0
"""How long to wait before rechecking a worker that is idle although a job is waiting (two heartbeat intervals)."""


@dataclass(frozen=True, slots=True)
class LocalWorker:
    """A worker on this machine. `neglects` names a queue whose waiting jobs the worker is failing to claim, if any."""

    info: WorkerInfo
    alive: bool
    neglects: str | None = None


def local_workers(
    conn: Connector, queues: Sequence[str], moving: Sequence[str], *, live_ms: int, late_ms: int
) -> list[LocalWorker]:
    """Return this host's workers for these queues.

    A worker without a recent heartbeat is omitted if its process has exited or has been replaced. The jobs of the
    `moving` queues are not checked, because waiting for their hash slots could outlast a probe's timeout.
    """
    here = [worker for worker in conn.run(workers(queues)) if worker.host == socket.gethostname()]
    live = [worker for worker in here if worker.silent <= live_ms * MS]
    hung = [
        worker for worker in here if worker not in live and process_exists(worker.pid) and not _replaced(worker, live)
    ]
    if waiting := _neglected_jobs(conn, live, moving, late_ms):
        time.sleep(SECOND_LOOK_S)  # a healthy worker claims the waiting jobs in this time
        waiting &= _neglected_jobs(conn, live, moving, late_ms)
    neglects = {name: queue for name, queue, _ in sorted(waiting)}
    found = [LocalWorker(worker, alive=True, neglects=neglects.get(worker.name)) for worker in live]
    return found + [LocalWorker(worker, alive=False) for worker in hung]


def _neglected_jobs(
    conn: Connector, live: Sequence[WorkerInfo], moving: Sequence[str], late_ms: int
) -> set[tuple[str, str, str]]:
    """Find overdue jobs that an idle worker could claim, and return them as (worker name, queue, job id).

    A worker only counts as idle if none of its queues has an active job. A job that some worker has declined is
    ignored, because it keeps its due time while workers claim it again and again.
    """
    idle = [worker for worker in live if not worker.in_hand]
    found, _ = conn.run(overviews(sorted({queue for worker in idle for queue in worker.queues if queue not in moving})))
    busy = {overview.queue for overview in found if overview.seen.active}
    late: dict[str, str] = {}
    for overview in found:
        backlog = overview.claimable_backlog
        is_late = backlog is not None and (overview.age_ms(backlog) or 0) > late_ms
        if is_late and backlog and backlog.oldest and not conn.run(was_declined(overview.queue, backlog.oldest)):
            late[overview.queue] = backlog.oldest
    return {
        (worker.name, queue, late[queue])
        for worker in idle
        if busy.isdisjoint(worker.queues)
        for queue in late.keys() & worker.queues
    }


def _replaced(silent: WorkerInfo, live: Sequence[WorkerInfo]) -> bool:
    """Whether any live worker started after the silent worker's last heartbeat.

    The process id alone cannot show this, because a restarted container reuses the same ids.
    """
    return any(worker.uptime is not None and worker.uptime <= silent.silent for worker in live)
