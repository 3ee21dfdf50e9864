"""Keeps a consumer from starting a job that it is already running, or whose lease expired before the claim returned.

The server hands out a running job again if another worker has swept its lease, or if a restart has lost the claim.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.outcomes import Done, Later
from echomq.runtime.periodic_loop import log

_YOUNG_S: Final = 0.05
"""Jobs claimed within this time are left out of the check for repeated claims.

The server does not hand them out again so soon, and skipping them saves comparing the ids of short jobs.
"""

_PAUSE_PER_JOB_S: Final = 1e-5
"""How much longer to wait, per active job, between rebuilds of the set of active job ids.

A rebuild visits every active job, so this keeps its cost small at any concurrency.
"""

_STILL_RUNNING: Final = Later(1_000, yield_time=True)


def not_begun(active: ActiveJob) -> Later:
    """Log that a job's lease expired before it started, and return the outcome that hands the job back if possible."""
    log.warning("not starting job %s: its lease expired, and another worker may have claimed it", active.job.id)
    return Later(0)


class ClaimCheck:
    """Compares newly claimed jobs with a consumer's `active` jobs. Times are monotonic seconds."""

    def __init__(self, active: Collection[ActiveJob], lease_ms: int) -> None:
        self._active = active
        self._lease_s = lease_ms / 1_000
        self._older: set[str] = set()
        self._index_at = 0.0
        self.cancel_requests: dict[str, str] = {}
        """The reason for each cancel request that matched no active job, by job id.

        The job may be in the reply to a claim that is still in flight, and is then cancelled when it arrives.
        """

    def sort(self, claimed: list[ActiveJob], now: float) -> tuple[list[ActiveJob], list[ActiveJob]]:
        """Split newly claimed jobs into two lists: the jobs to start, and the jobs to settle without running them.

        This sets the outcome of the jobs in the second list. A job that this consumer is already running is in neither
        list: that run continues under the new claim's token.
        """
        if self.cancel_requests:
            for active in claimed:
                if (reason := self.cancel_requests.pop(active.job.id, None)) is not None:
                    active.cancel(reason)
        if now >= self._index_at:
            self._index(now)
        has_repeats = self._older and not self._older.isdisjoint([active.job.id for active in claimed])
        if not has_repeats and claimed[0].lease_ends > now:
            return claimed, []
        # If this consumer has two runs of the same job, use the one that is still running.
        held = {active.job.id: active for active in sorted(self._active, key=lambda active: active.outcome is None)}
        new = [active for active in claimed if not self._continues_old_run(held.get(active.job.id), active)]
        for active in new:
            if active.outcome is None and active.lease_ends <= now:
                active.outcome = not_begun(active)
        return [active for active in new if active.outcome is None], [
            active for active in new if active.outcome is not None
        ]

    def _index(self, now: float) -> None:
        self._older = {active.job.id for active in self._active if now - active.claimed_at > _YOUNG_S}
        self._index_at = now + min(_YOUNG_S + len(self._active) * _PAUSE_PER_JOB_S, self._lease_s / 2)

    def _continues_old_run(self, old: ActiveJob | None, new: ActiveJob) -> bool:
        """Handle a job that was claimed again (`new`) while this consumer still has an earlier run of it (`old`).

        If `old` is still running and valid, it continues under the new claim's token, and the result is True. Otherwise
        the result is False, and `new` may get an outcome here, so that it is settled without running.
        """
        if old is None:
            return False
        is_valid = not old.lost and not old.check() and old.job.payload == new.job.payload
        if old.outcome is not None:
            if type(old.outcome) is Done and is_valid and new.job.attempts > old.job.attempts:
                # The old run has completed, but the server would refuse its outdated token. So report its outcome under
                # the new claim's token.
                new.outcome, new.run = old.outcome, old.run
        elif not is_valid:
            # The old run is still going, but it was cancelled or has outdated arguments. Postpone the new run.
            new.outcome = _STILL_RUNNING
        else:
            old.job, old.lease_ends = new.job, new.lease_ends
            log.info(
                "this worker claimed job %s again while still running it; the current run will continue", old.job.id
            )
            return True
        return False
