"""Graceful shutdown: running jobs get a grace period, and are then cancelled and released to their queue.

Cancelled coroutines get `CANCEL_S` to clean up. The consumer then has `SIGN_OFF_S` to settle its jobs, after which
their leases are left to expire. Jobs in threads are released last, no later than halfway through `SIGN_OFF_S`. So even
without a server, a shutdown ends at most `CANCEL_S + SIGN_OFF_S` after its grace period.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final

from echomq.helpers.text import counted
from echomq.runtime.active_jobs import ActiveJob, ActiveJobs
from echomq.runtime.consumer.handler_runner import Runner
from echomq.runtime.maintenance.chores import SIGN_OFF_S
from echomq.runtime.outcomes import RELEASED
from echomq.runtime.periodic_loop import log

CANCEL_S: Final = 1.0
"""How long a cancelled coroutine may clean up before its job is released anyway."""


class ShutdownPhase(Enum):
    """The phases of a shutdown, in order."""

    GRACE = "grace"
    CANCELLED = "cancelled"
    THREADS = "threads"
    SIGN_OFF = "sign_off"
    OVER = "over"


class Shutdown:
    """Steps through the phases of a shutdown. Releasing a job doesn't count as a failure or lower its claim token.

    `ended` is called with each job that ends after the grace period. Times are seconds on the event loop's clock.
    """

    def __init__(
        self, active_jobs: ActiveJobs, runner: Runner, ended: Callable[[ActiveJob], None], *, now: float, grace_s: float
    ) -> None:
        self._active_jobs = active_jobs
        self._runner = runner
        self._ended = ended
        self.ends_at = now + grace_s
        """The deadline of the current phase."""
        self._cleanup_s = CANCEL_S
        self._over_at = float("inf")
        self.phase = ShutdownPhase.GRACE

    def shorten(self, now: float, grace_s: float) -> None:
        """Handle a second stop request: keep whichever grace period ends first.

        A grace period of 0 also skips the wait for cancelled jobs to clean up.
        """
        if self.phase is ShutdownPhase.GRACE:
            self.ends_at = min(self.ends_at, now + grace_s)
        if grace_s == 0:
            self._cleanup_s = 0.0
            if self.phase is ShutdownPhase.CANCELLED:
                self.ends_at = now

    def step(self, now: float, *, under_way: bool, degraded: bool) -> None:
        """Advance to the phase that is due at `now`.

        `under_way` means that a round trip is in flight, and `degraded` that the last round trip failed.
        """
        self._end_if_settled(under_way)
        if self.phase is ShutdownPhase.GRACE and now >= self.ends_at:
            running = self._running()
            if running or self._runner.threaded:
                log.info(
                    "queue %s: the grace period is over; %s being handed back",
                    self._active_jobs.queue,
                    counted(len(self._runner.threaded.union(running)), "job is", "jobs are"),
                )
            self._runner.cancel(running, self._ended)
            self.phase, self.ends_at = ShutdownPhase.CANCELLED, now + self._cleanup_s
        if self.phase is ShutdownPhase.CANCELLED and (now >= self.ends_at or not self._running()):
            self._release(self._running())
            self.phase, self.ends_at, self._over_at = ShutdownPhase.THREADS, now + SIGN_OFF_S / 2, now + SIGN_OFF_S
        if self.phase is ShutdownPhase.THREADS and (
            now >= self.ends_at or degraded or len(self._active_jobs.active) == len(self._runner.threaded)
        ):
            self._release(list(self._runner.threaded))
            self.phase, self.ends_at = ShutdownPhase.SIGN_OFF, self._over_at
            # The worker may have taken over the jobs in threads until its process exits. If so, nothing is left to
            # settle, and the shutdown can end now.
            self._end_if_settled(under_way)
        if self.phase is ShutdownPhase.SIGN_OFF and now >= self.ends_at:
            self.phase = ShutdownPhase.OVER
            if unsettled := len(self._active_jobs.active):
                log.warning(
                    "queue %s: could not record the outcome of %s; %s will expire",
                    self._active_jobs.queue,
                    counted(unsettled, "job"),
                    "its lease" if unsettled == 1 else "their leases",
                )

    def _end_if_settled(self, under_way: bool) -> None:
        if not self._active_jobs.active and not under_way:
            self.phase = ShutdownPhase.OVER

    def _running(self) -> list[ActiveJob]:
        """Return the unfinished jobs that can be interrupted, or that are cleaning up after an interruption."""
        threaded = {active for active in self._runner.threaded if active.awaited is None and not active.interrupted}
        return [
            active for active in list(self._active_jobs.active) if active.outcome is None and active not in threaded
        ]

    def _release(self, jobs: list[ActiveJob]) -> None:
        for active in jobs:
            if active.outcome is None:
                active.outcome = RELEASED
                self._ended(active)
