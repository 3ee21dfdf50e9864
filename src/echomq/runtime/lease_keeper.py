"""Extends the leases of active jobs every half lease, from a separate thread.

A handler that blocks the event loop therefore doesn't make any job lose its lease. Renewals stop only if the loop is
blocked for longer than `stuck_ms`, so that a hung worker does not keep its jobs forever.

A renewal also picks up cancel requests and renews each job's *marker*: its `:lock` key, which marks the job as running.
Markers are first set shortly after a claim, in one batch, for the jobs that are still active.

If a renewal is overdue, as when the server accepts no more clients, the consumer renews the lease on its own
connection: see `maintenance/lapse_sweep.py`.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterable
from typing import Any, Final

from echomq.helpers.text import counted
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.backoff import Exponential, delay_ms
from echomq.protocol.call import Call
from echomq.runtime.active_jobs import ActiveJob, ActiveJobs
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.loop_watch import LoopWatch, OnBroken
from echomq.runtime.periodic_loop import log, log_failed_beat
from echomq.wire import Connector
from echomq.wire.connector_options import DEFAULT
from echomq.wire.connectors.async_connection import call_in_thread

MARK_S: Final = 0.25
"""The time from a claim to the first check for jobs without a `:lock` key, and between such checks."""

YOUNG_S: Final = 0.1
"""A job younger than this gets no `:lock` key until the next check. Most jobs finish by then and never need one."""

_MAX_RETRY_MS: Final = 250
"""The longest pause before a failed lease renewal is retried.

It is short because, after an outage, other workers wait only briefly before they recover jobs with expired leases.
"""

_MIN_NODE_WAIT_S: Final = 0.25
_STOP_S: Final = 1.0
_IDLE_S: Final = 3_600.0


class LeaseKeeper:
    """Extends the leases of all of a process's consumers on one server, with one thread and one connection.

    The connection opens when the first job needs a `:lock` key, so a worker with only short jobs never opens it. Unlike
    in the other loops, `beat` is a blocking method, which the thread calls.
    """

    name: Final = "leases"

    def __init__(self, dial: ConnectionFactory) -> None:
        if not isinstance(dial, ConnectionFactory):
            raise InvalidInputError(f"the lease keeper needs a ConnectionFactory, not {dial!r}")
        self._connections = dial
        self._due: dict[ActiveJobs, float] = {}
        self._markers_due: dict[ActiveJobs, float] = {}
        """When to check for jobs without a `:lock` key, for each consumer that may have such jobs."""
        self._changed = threading.Condition()
        self._stopping = False
        self._thread: threading.Thread | None = None
        self._connector: Connector | None = None
        self._watch = LoopWatch("the renewal of leases")

    def internal_watch(self, on_broken: OnBroken) -> None:
        """Call `on_broken` if the thread ends by itself or keeps failing."""
        self._watch.on_broken = on_broken

    async def start(self) -> None:
        """Start the thread."""
        if self._thread is None:
            self._stopping = False
            thread = threading.Thread(target=self._run, name="echomq leases", daemon=True)
            thread.start()
            self._thread = thread  # only now, so that a start that has failed can be repeated

    async def stop(self) -> None:
        """Stop the thread after its current call. Wait only briefly for that, since it may hang in a DNS lookup."""
        thread, self._thread = self._thread, None
        if thread is None:
            return
        with self._changed:
            self._stopping = True
            self._changed.notify()
        await call_in_thread(asyncio.get_running_loop(), lambda: thread.join(_STOP_S))

    def add(self, active_jobs: ActiveJobs) -> None:
        with self._changed:
            self._due[active_jobs] = time.monotonic() + active_jobs.lease_ms / 2_000
            self._changed.notify()

    def remove(self, active_jobs: ActiveJobs) -> None:
        with self._changed:
            self._due.pop(active_jobs, None)
            self._markers_due.pop(active_jobs, None)

    def groups(self) -> list[ActiveJobs]:
        """Return the active jobs of every consumer that uses this keeper. Safe in any thread."""
        with self._changed:
            return list(self._due)

    def taken(self, active_jobs: ActiveJobs, now: float) -> None:
        """Schedule the check that sets the `:lock` keys of the jobs claimed at `now` (monotonic seconds)."""
        if active_jobs not in self._markers_due:
            with self._changed:
                self._markers_due[active_jobs] = now + MARK_S
                if len(self._markers_due) == 1:  # otherwise the thread will already wake for an earlier check
                    self._changed.notify()

    def beat(self, now: float | None = None) -> None:
        """Extend the leases that are due at `now` (monotonic seconds), or all if it is None, in one round trip.

        Also set the `:lock` key, which marks a job as running, for recently claimed jobs that are still active.
        """
        with self._changed:
            # Maps each consumer's jobs to None (renew them all) or to a time (renew only the jobs that were claimed by
            # then and have no `:lock` key yet).
            wanted: dict[ActiveJobs, float | None] = {}
            if now is not None:
                wanted = {active_jobs: now - YOUNG_S for active_jobs, due in self._markers_due.items() if due <= now}
            wanted |= dict.fromkeys(active_jobs for active_jobs, due in self._due.items() if now is None or due <= now)
            for active_jobs in wanted:
                self._markers_due.pop(active_jobs, None)
        try:
            self._keep(wanted)
        except Exception:
            with self._changed:
                for active_jobs, claimed_by in wanted.items():
                    if claimed_by is not None and active_jobs in self._due:
                        self._markers_due.setdefault(active_jobs, claimed_by)
            raise
        later = time.monotonic()
        with self._changed:
            for active_jobs, claimed_by in wanted.items():
                if active_jobs in self._due:
                    if claimed_by is None:
                        self._due[active_jobs] = _next_renewal(active_jobs, later)
                    if active_jobs.unmarked_since() is not None:
                        self._markers_due[active_jobs] = (later if now is None else now) + MARK_S

    def _keep(self, wanted: dict[ActiveJobs, float | None]) -> None:
        asked: list[tuple[ActiveJobs, list[ActiveJob]]] = []
        calls: list[Call[Any]] = []
        responsive = {
            active_jobs: claimed_by
            for active_jobs, claimed_by in wanted.items()
            if _has_work(active_jobs, claimed_by) and _check_responsive(active_jobs)
        }
        if responsive and self._connector is None:
            self._connector = self._connections.connect(self.name)
        failure: Exception | None = None
        for active_jobs, claimed_by in responsive.items():
            try:
                extensions = active_jobs.extensions(claimed_by=claimed_by)
            except Exception as error:  # noqa: BLE001  (raised after the other consumers' leases are extended)
                failure = error
                continue
            for call, covered in extensions:
                calls.append(call)
                asked.append((active_jobs, covered))
        if calls and self._connector is not None:
            calls += [note for active_jobs, covered in asked for note in active_jobs.start_notes(covered)]
            timeout = self._node_wait_s(responsive) if self._connector.is_cluster else DEFAULT
            # Ignore the replies to the calls that record start times, because losing such a record does not matter.
            answers = self._connector.run_many(calls, timeout=timeout)[: len(asked)]
            for (active_jobs, active), answer in zip(asked, answers, strict=True):
                if isinstance(answer, EchoMQError):
                    failure = answer
                else:
                    active_jobs.kept(active, answer)
        if failure is not None:
            self._disconnect()
            raise failure

    def _node_wait_s(self, wanted: Iterable[ActiveJobs]) -> float:
        """Return how long a primary that is down may delay the renewals on the other primaries."""
        return min(
            max(min(active_jobs.lease_ms for active_jobs in wanted) / 8_000, _MIN_NODE_WAIT_S),
            self._connections.timeout,
        )

    def _disconnect(self) -> None:
        if self._connector is not None:
            connector, self._connector = self._connector, None
            connector.close()

    def _wait(self, pause_ms: int) -> bool:
        """Wait until something is due, or for `pause_ms` after a failure. Return False when stopping."""
        with self._changed:
            if not self._stopping:
                due = min([*self._due.values(), *self._markers_due.values()], default=time.monotonic() + _IDLE_S)
                wait = pause_ms / 1_000 if pause_ms else due - time.monotonic()
                if wait > 0:
                    self._changed.wait(wait)
            return not self._stopping

    def _run(self) -> None:
        try:
            self._renew_until_stopped()
        except BaseException as error:
            if not self._watch.report(error):
                raise
        finally:
            self._disconnect()

    def _renew_until_stopped(self) -> None:
        failures = 0
        pause_ms = 0
        while self._wait(pause_ms):
            pause_ms = 0
            now = time.monotonic()
            if not any(due <= now for due in [*list(self._due.values()), *list(self._markers_due.values())]):
                continue
            try:
                self.beat(now)
                failures = 0
            except Exception as error:  # noqa: BLE001  (it is logged, and leases must go on)
                failures += 1
                self._watch.note_failure(error, failures)
                # Retry sooner than the other loops do: only half of the lease is left.
                shortest = min((active_jobs.lease_ms for active_jobs in list(self._due)), default=1_000)
                pause_ms = delay_ms(Exponential(max(shortest // 16, 1), max(shortest // 2, 1)), failures)
                pause_ms = min(pause_ms, _MAX_RETRY_MS)
                if failures.bit_count() == 1:  # the 1st, 2nd, 4th, 8th, ...
                    log_failed_beat(self.name, error, failures, pause_ms)


def _next_renewal(active_jobs: ActiveJobs, now: float) -> float:
    """Return when to renew a consumer's leases next, which is within half a lease.

    For consumers without active jobs, the time is aligned to a common grid, so that the thread wakes once for all.
    """
    half_s = active_jobs.lease_ms / 2_000
    return now + half_s - (0.0 if active_jobs.active else now % half_s)


def _has_work(active_jobs: ActiveJobs, claimed_by: float | None) -> bool:
    """Return whether a consumer has any lease that may need extending.

    If it has none, the keeper can skip checking that the consumer's event loop is responsive.
    """
    if claimed_by is None:
        return bool(active_jobs.active)
    since = active_jobs.unmarked_since()
    return since is not None and since <= claimed_by


def _check_responsive(active_jobs: ActiveJobs) -> bool:
    was_given_up = active_jobs.given_up
    is_responsive = active_jobs.is_responsive()
    if not is_responsive and not was_given_up:
        log.error(
            "queue %s: the event loop has stood still for %d ms, so the worker has stopped renewing %s",
            active_jobs.queue,
            active_jobs.stuck_ms,
            counted(len(active_jobs.active), "lease", "leases"),
        )
    return is_responsive
