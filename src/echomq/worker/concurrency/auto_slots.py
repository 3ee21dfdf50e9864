"""Applies `concurrency="auto"` to a worker: measures it, changes its slots and ends its idle threads.

For the algorithm, see `auto_concurrency.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from statistics import median_low
from time import monotonic, process_time
from typing import Final

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.consumer import Consumer
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency
from echomq.runtime.outcomes import Bury, Done, Lapsed, Later, Retry, Waiting, is_last_attempt
from echomq.runtime.thread_pool import ThreadPool
from echomq.worker.concurrency.auto_concurrency import AutoConcurrency, Reading
from echomq.worker.execution.job_run import Run

log: Final = logging.getLogger("echomq.worker")

_SUCCESSES: Final = (Done, Waiting)
_FAILURES: Final = (Retry, Bury, Later, Lapsed)
"""The outcomes that count as failures. A snooze is included, because it is the usual response to an HTTP 429."""

_REVIEW_S: Final = 0.01
"""The interval between reviews of the number of slots, as long as jobs keep ending."""
_PROBE_S: Final = 0.003
_PROBE_WEIGHT: Final = 0.25
"""The weight of the newest timer in the moving average of the timers' lateness."""
_TICK_S: Final = 1.0
_TICKS_TO_END_THREADS: Final = 10


class _TimerLateness:
    """Measures how late the event loop fires timers, because it is busy or its process is waiting for a processor."""

    def __init__(self) -> None:
        self.mean_s = 0.0
        self._is_measuring = False

    def measure(self) -> None:
        """Set one timer, unless the previous one has yet to fire."""
        if not self._is_measuring:
            self._is_measuring = True
            asyncio.get_running_loop().call_later(_PROBE_S, self._on_timer, monotonic() + _PROBE_S)

    def _on_timer(self, due_at: float) -> None:
        self._is_measuring = False
        self.mean_s += (monotonic() - due_at - self.mean_s) * _PROBE_WEIGHT


class AutoSlots:
    """Varies a worker's number of slots between `shared.slots` and `most`. Create it before the `consumers` start."""

    def __init__(
        self, consumers: Sequence[Consumer], shared: SharedConcurrency, threads: ThreadPool, most: int
    ) -> None:
        self._consumers = consumers
        self._shared = shared
        self._threads = threads
        self._most = most
        self._queue_slots = [consumer.internal_make_resizable(threads, self._on_job_ended) for consumer in consumers]
        self._timer_lateness = _TimerLateness()
        self._rule = AutoConcurrency(shared.slots, most, self._read())
        self._review_at = 0.0
        self._old_jobs = 0

    async def keep_reviewing(self) -> None:
        """Review the number of slots and end idle threads until cancelled, even while no job ends."""
        while True:
            for _ in range(_TICKS_TO_END_THREADS):
                await asyncio.sleep(_TICK_S)
                self._review()
            self._threads.end_idle_threads()

    def _on_job_ended(self, active: ActiveJob) -> None:
        run, outcome, now = active.run, type(active.outcome), monotonic()
        if not isinstance(run, Run) or active.reason is not None:
            return  # the job never ran, or was cancelled
        if outcome in _SUCCESSES:
            self._rule.completed(run.job.name, now - active.claimed_at, now)
        elif outcome in _FAILURES and self._rule.failed(now - active.claimed_at, now, is_dead=_dies(active)):
            self._review()
            log.info(
                "jobs fail or snooze more often than usual, so the worker will now run %d at once", self._rule.slots
            )
        if now >= self._review_at:
            self._review()

    def _read(self) -> Reading:
        now = monotonic()
        starts = [active.claimed_at for slots in self._queue_slots for active in slots.running()]
        return Reading(
            now=now,
            server_s=self._consumers[0].server_ms() / 1_000,
            processor_s=process_time(),
            running=len(starts),
            median_age_s=now - median_low(starts) if starts else 0.0,
            has_backlog=any(consumer.internal_has_backlog for consumer in self._consumers),
            timer_lateness_s=self._timer_lateness.mean_s,
        )

    def _review(self) -> None:
        reading = self._read()
        self._review_at = reading.now + _REVIEW_S
        self._timer_lateness.measure()
        self._rule.review(reading)
        self._resize()
        # An idle thread may keep a database connection that a job or another program needs. A surplus thread that is
        # still busy ends at a later review.
        self._threads.end_threads_above(self._rule.slots)

    def fit_old_jobs(self) -> None:
        """Add a slot for each job that the replaced workers still run, so that those count only against `most`."""
        self._old_jobs = sum(slots.old_jobs for slots in self._queue_slots)
        self._resize()

    def _resize(self) -> None:
        if (count := min(self._rule.slots + self._old_jobs, self._most)) != self._shared.slots:
            log.debug("the worker will now run %d jobs at once", count)
            self._shared.internal_resize(count)
            for slots in self._queue_slots:
                slots.resize(count)


def _dies(active: ActiveJob) -> bool:
    outcome = active.outcome
    if isinstance(outcome, Retry):
        return is_last_attempt(active.job.failures, outcome.max_attempts)
    return isinstance(outcome, Bury)
