"""What is wrong with a queue. It is healthy if its due work starts; pauses, limits and busy workers are no problem."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from echomq.app.inspect.overview import QueueOverview

LATE_MS: Final = 60_000
"""How long a scheduled job or a schedule may be overdue."""

LAPSED_MS: Final = 5_000
"""How long a lease may stay lapsed. A live worker recovers the job after one second."""


class QueueProblem(StrEnum):
    """Something that keeps a queue's jobs from starting until somebody acts. The members are also strings.

    They decide the exit code of `echomq health`. A paused queue can only be `UNREADABLE` or `SERVER_FULL`.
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
    """No live worker can load a job process for a job that is next in line. Exit code 0, and 6 with `--here`."""


def problems(
    each: QueueOverview, *, late_ms: int = LATE_MS, unknown_names: bool = False, not_loaded: bool = False
) -> tuple[QueueProblem, ...]:
    """Judge a queue. `unknown_names` and `not_loaded` are what a look at its next jobs has found."""
    runs = not each.seen.paused
    found = {
        QueueProblem.NO_WORKER: each.unserved,
        QueueProblem.WORKERS_STUCK: runs and each.seen.workers_stuck,
        QueueProblem.UNKNOWN_NAME: runs and unknown_names,
        QueueProblem.NOT_LOADED: runs and not_loaded,
        QueueProblem.LATE: runs and each.late_ms > late_ms,
        QueueProblem.LAPSED: runs and each.lapsed_ms > min(late_ms, LAPSED_MS),
        QueueProblem.SERVER_FULL: each.server_full,
    }
    return tuple(problem for problem, applies in found.items() if applies)
