"""A queue's health problems. A queue is healthy if its due jobs start; pauses, limits and busy workers don't count."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from echomq.app.inspect.overview import QueueOverview

LATE_MS: Final = 60_000
"""How long a scheduled job or a schedule may be overdue before its queue counts as unhealthy."""

LAPSED_MS: Final = 5_000
"""How long a lease may stay expired before its queue counts as unhealthy. A live worker recovers the job after 1 s."""


class QueueProblem(StrEnum):
    """Something that keeps a queue's jobs from starting until somebody acts. The members are also strings.

    They decide the exit code of `echomq health`. A paused queue can only be `UNREADABLE`, `SERVER_FULL` or
    `WRITES_REFUSED`.
    """

    UNREADABLE = "unreadable"
    """The queue cannot be read. Exit code 1."""
    NO_WORKER = "no_worker"
    """Work waits, and no live worker serves the queue. Exit code 3."""
    WORKERS_STUCK = "workers_stuck"
    """Timed-out threads hold every slot of every live worker. Exit code 3."""
    UNKNOWN_NAME = "unknown_name"
    """No live worker knows a job that is next in line, as can happen during a deploy. Exit code 0."""
    LATE = "late"
    """A scheduled job or a schedule is over a minute overdue. Exit code 4."""
    LAPSED = "lapsed"
    """A lease expired over five seconds ago, and its job has not been recovered. Exit code 4."""
    SERVER_FULL = "server_full"
    """The server is at `maxmemory`, and takes no new job. Exit code 5."""
    NOT_LOADED = "not_loaded"
    """No live worker can load a job process for a job that is next in line. Exit code 0, or 6 with `--here`."""
    WRITES_REFUSED = "writes_refused"
    """The server refuses all writes, or lacks a replica that sends wait for. Exit code 1.

    Finding this takes a write, so `mq.inspect` never reports it. The Prometheus exporter does.
    """


def problems(
    overview: QueueOverview, *, late_ms: int = LATE_MS, unknown_names: bool = False, not_loaded: bool = False
) -> tuple[QueueProblem, ...]:
    """Return a queue's problems. `unknown_names` and `not_loaded` are the results of checking its next jobs."""
    is_running = not overview.seen.paused
    found = {
        QueueProblem.NO_WORKER: overview.unserved,
        QueueProblem.WORKERS_STUCK: is_running and overview.seen.workers_stuck,
        QueueProblem.UNKNOWN_NAME: is_running and unknown_names,
        QueueProblem.NOT_LOADED: is_running and not_loaded,
        QueueProblem.LATE: is_running and overview.late_ms > late_ms,
        QueueProblem.LAPSED: is_running and overview.lapsed_ms > min(late_ms, LAPSED_MS),
        QueueProblem.SERVER_FULL: overview.server_full,
    }
    return tuple(problem for problem, applies in found.items() if applies)
