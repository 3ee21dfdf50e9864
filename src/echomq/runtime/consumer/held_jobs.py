"""Jobs that are still running after their worker has stopped, and that can only be ended by exiting the process.

They are handed back only at that exit, or they would run in two workers at once. Their results and exceptions are
ignored.
"""

from __future__ import annotations

import threading
import time
from contextlib import closing, suppress
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.identity.text import counted
from echomq.protocol.validation import MAX_SPAN_MS
from echomq.runtime.active_jobs import ActiveJob, ActiveJobs
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.consumer.settlement import release_call
from echomq.runtime.error_text import one_line
from echomq.runtime.lease_keeper import LeaseKeeper
from echomq.runtime.periodic_loop import log

_RENEW_S: Final = 1.0


class HeldJobs:
    """Renews the leases of jobs that outlive their worker, from a thread that needs no event loop."""

    def __init__(self, dial: ConnectionFactory, lease_ms: int) -> None:
        self._connections = dial
        self._lease_ms = lease_ms
        self._keeper = LeaseKeeper(dial)
        self._queues: dict[str, ActiveJobs] = {}

    def add(self, queue: str, active: ActiveJob) -> None:
        """Take a job over from its consumer. Call this on the loop."""
        if not self._queues:
            with suppress(RuntimeError):  # if no thread can be started, the leases are not renewed
                threading.Thread(target=self._renew, name="echomq held jobs", daemon=True).start()
        if queue not in self._queues:
            self._queues[queue] = ActiveJobs(queue, set(), self._lease_ms, stuck_ms=MAX_SPAN_MS)
            self._keeper.add(self._queues[queue])
        self._queues[queue].active.add(active)

    def groups(self) -> list[ActiveJobs]:
        """Return the jobs by queue. Safe in any thread."""
        return self._keeper.groups()

    def hand_back(self) -> None:
        """Release the held jobs without using up an attempt. The process must exit right after this."""
        held = [(group.queue, active) for group in self.groups() for active in group.active]
        try:
            with closing(self._connections.connect("handing back")) as conn:
                answers = conn.run_many(release_call(queue, active) for queue, active in held)
        except (EchoMQError, OSError) as error:
            lost, leases = counted(len(held), "job"), "its lease" if len(held) == 1 else "their leases"
            log.warning("could not hand back %s; %s will expire: %s", lost, leases, one_line(error))
            return
        for (queue, active), answer in zip(held, answers, strict=True):
            if isinstance(answer, EchoMQError):
                log.warning("could not hand back job %s to queue %s: %s", active.job.id, queue, one_line(answer))

    def _renew(self) -> None:
        while True:
            # Sleeping before the first renewal is safe, because a newly held job has at least half of its lease left.
            time.sleep(min(self._lease_ms / 4_000, _RENEW_S))
            with suppress(EchoMQError, OSError):  # the server is down
                self._keeper.beat()
