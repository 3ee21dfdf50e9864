"""Tells the server that a worker was asked to stop, so that killing it later does not count against its jobs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import closing
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs.lapses import mark_lapse_cause
from echomq.runtime.active_jobs import ActiveJobs
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import log

_REPEAT_S: Final = 0.25
_MAX_JOBS_PER_CALL: Final = 250


class StopNotice:
    """Tells the server that the worker's active jobs belong to a worker that is stopping (protocol §12.5).

    `held()` returns those jobs. If the worker is then killed, their expired leases don't count against them.

    It has its own thread and connection, because a job may block the loop, and an unresponsive server must not delay
    the shutdown.
    """

    def __init__(self, dial: ConnectionFactory, held: Callable[[], Iterable[ActiveJobs]]) -> None:
        self._connections = dial
        self._held = held
        self._started = threading.Lock()
        self._closed = threading.Event()
        self._written: set[tuple[str, str, int]] = set()

    def start(self) -> None:
        """Start marking jobs in the background. Safe in any thread, and later calls do nothing."""
        if self._started.acquire(blocking=False):
            try:
                threading.Thread(target=self._run, name="echomq stop notice", daemon=True).start()
            except RuntimeError as error:
                log.warning("could not tell the server that this worker is stopping: %s", one_line(error))

    def close(self) -> None:
        self._closed.set()

    def _run(self) -> None:
        # Keep marking jobs until closed: the server may be down at first, and a claim in flight may bring more jobs.
        is_last = False
        while not is_last:
            is_last = self._closed.is_set()  # once more after `close`, for jobs that are held until the process ends
            try:
                self._write()
            except (EchoMQError, OSError) as error:
                log.debug("could not yet tell the server that this worker is stopping: %s", one_line(error))
            self._closed.wait(_REPEAT_S)

    def _write(self) -> None:
        batches: list[tuple[str, list[Claimed]]] = []
        for group in self._held():
            held = [active.job for active in list(group.active)]
            jobs = [job for job in held if (group.queue, job.id, job.attempts) not in self._written]
            batches += [
                (group.queue, jobs[first : first + _MAX_JOBS_PER_CALL])
                for first in range(0, len(jobs), _MAX_JOBS_PER_CALL)
            ]
        if not batches:
            return
        with closing(self._connections.connect("stopping")) as conn:
            # Send the calls together, so that a primary that is down doesn't keep the notice from the other primaries.
            answers = conn.run_many(mark_lapse_cause(queue, jobs, "stopping") for queue, jobs in batches)
        for (queue, jobs), answer in zip(batches, answers, strict=True):
            if not isinstance(answer, EchoMQError):
                self._written.update((queue, job.id, job.attempts) for job in jobs)
        if failure := next((answer for answer in answers if isinstance(answer, EchoMQError)), None):
            raise failure
