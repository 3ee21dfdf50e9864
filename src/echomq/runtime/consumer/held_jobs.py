"""Jobs that are still running after their worker has stopped, and that can only be ended by exiting the process.

They are handed back only at that exit, or they would run in two workers at once. Their results and exceptions are
ignored.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.validation import MAX_SPAN_MS
from echomq.protocol.verbs.lapses import mark_lapse_cause
from echomq.runtime.active_jobs import ActiveJob, ActiveJobs
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.consumer.settlement import release_call
from echomq.runtime.error_text import one_line
from echomq.runtime.lease_keeper import LeaseKeeper
from echomq.runtime.periodic_loop import log
from echomq.wire import Connector

_RENEW_S: Final = 1.0
_RELEASE_S: Final = 1.5
"""The timeout for handing jobs back. It leaves time to log a failure before the process exits."""


class HeldJobs:
    """Renews the leases of jobs that outlive their worker, from a thread that needs no event loop."""

    def __init__(self, dial: ConnectionFactory, lease_ms: int) -> None:
        self._connections = dial
        self._lease_ms = lease_ms
        self._keeper = LeaseKeeper(dial)
        self._queues: dict[str, ActiveJobs] = {}
        self._conn: Connector
        self._stalling = set[ActiveJob]()
        self.obstacles: dict[ActiveJob, str] = {}
        """Why each job cannot be handed back. Until `prepare` has finished, that is every job."""

    def add(self, queue: str, active: ActiveJob, *, stalls: bool = False) -> None:
        """Take a job over from its consumer. Call this on the loop.

        With `stalls`, the job is not handed back, so that its lease expires after the process has exited.
        """
        if stalls:
            self._stalling.add(active)
        if not self._queues:
            with suppress(RuntimeError):  # if no thread can be started, the leases are not renewed
                threading.Thread(target=self._renew, name="echomq held jobs", daemon=True).start()
        if queue not in self._queues:
            self._queues[queue] = ActiveJobs(queue, set(), self._lease_ms, stuck_ms=MAX_SPAN_MS)
            self._keeper.add(self._queues[queue])
        self._queues[queue].active.add(active)
        self.obstacles[active] = "the server did not answer"

    def groups(self) -> list[ActiveJobs]:
        """Return the jobs by queue. Safe in any thread."""
        return self._keeper.groups()

    def jobs(self) -> list[tuple[str, ActiveJob]]:
        """Return each job that is to be handed back, with its queue."""
        return [(group.queue, active) for group in self.groups() for active in group.active - self._stalling]

    def prepare(self) -> None:
        """Connect, and find out with a write which jobs can be handed back. Those leave `obstacles`.

        The log is written before the jobs are handed back, because a slow log would otherwise let them run beside
        their next runs. This check keeps that log true.
        """
        held = self.jobs()
        try:
            self._conn = self._connections.connect("handing back")
            answers = self._conn.run_many(mark_lapse_cause(queue, [active.job], "stopping") for queue, active in held)
        except (EchoMQError, OSError) as error:
            self.obstacles = dict.fromkeys(self.obstacles, one_line(error))
            return
        self.obstacles = {
            active: one_line(answer) if isinstance(answer, EchoMQError) else "this worker has lost its lease"
            for (_, active), answer in zip(held, answers, strict=True)
            if answer
        }

    def hand_back(self, held: list[tuple[str, ActiveJob]]) -> None:
        """Release prepared jobs without using up an attempt. The process must exit right after this."""
        answers = self._conn.run_many((release_call(queue, active) for queue, active in held), timeout=_RELEASE_S)
        for (queue, active), answer in zip(held, answers, strict=True):
            if isinstance(answer, EchoMQError):
                warn_not_handed_back(queue, active, one_line(answer))

    def _renew(self) -> None:
        while True:
            # Sleeping before the first renewal is safe, because a newly held job has at least half of its lease left.
            time.sleep(min(self._lease_ms / 4_000, _RENEW_S))
            with suppress(EchoMQError, OSError):  # the server is down
                self._keeper.beat()


def warn_not_handed_back(queue: str, active: ActiveJob, reason: str) -> None:
    log.warning("could not hand back job %s to queue %s, so its lease will expire: %s", active.job.id, queue, reason)
