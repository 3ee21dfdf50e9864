"""`echomq health --here`: whether the workers of this machine live and claim."""

from __future__ import annotations

import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from echomq.app.inspect.queues import overviews
from echomq.app.inspect.workers import WorkerInfo, process_exists, workers
from echomq.identity.times import MS
from echomq.wire import Connector

SECOND_LOOK_S: Final = 2.0
"""How long an idle worker gets to claim a waiting job: two of its beats."""


@dataclass(frozen=True, slots=True)
class LocalWorker:
    """A worker of this machine. `neglects` is a queue from which it could claim and does not."""

    info: WorkerInfo
    alive: bool
    neglects: str | None = None


def local_workers(conn: Connector, queues: Sequence[str], *, live_ms: int, late_ms: int) -> list[LocalWorker]:
    """Return this host's workers on these queues. Silent ones that have ended or were replaced are left out."""
    here = [each for each in conn.run(workers(queues)) if each.host == socket.gethostname()]
    live = [each for each in here if each.silent <= live_ms * MS]
    hung = [each for each in here if each not in live and process_exists(each.pid) and not _replaced(each, live)]
    if waiting := _waiting_for_idle(conn, live, late_ms):
        time.sleep(SECOND_LOOK_S)  # a healthy worker claims them meanwhile
        waiting &= _waiting_for_idle(conn, live, late_ms)
    neglects = {name: queue for name, queue, _ in sorted(waiting)}
    found = [LocalWorker(each, alive=True, neglects=neglects.get(each.name)) for each in live]
    return found + [LocalWorker(each, alive=False) for each in hung]


def _waiting_for_idle(conn: Connector, live: Sequence[WorkerInfo], late_ms: int) -> set[tuple[str, str, str]]:
    """Return worker, queue and job id wherever a claimable job is late while nothing runs in that worker's queues."""
    idle = [each for each in live if not each.in_hand]
    found, _ = conn.run(overviews(sorted({queue for each in idle for queue in each.queues})))
    busy = {each.queue for each in found if each.seen.active}
    late = {each.queue: each.oldest for each in found if each.oldest and (each.oldest_age_ms or 0) > late_ms}
    return {
        (each.name, queue, late[queue])
        for each in idle
        if busy.isdisjoint(each.queues)
        for queue in late.keys() & each.queues
    }


def _replaced(silent: WorkerInfo, live: Sequence[WorkerInfo]) -> bool:
    """Whether a worker has started since its last heartbeat. A restarted container uses the same pids again."""
    return any(each.uptime is not None and each.uptime <= silent.silent for each in live)
