"""Keeps a consumer from starting a job that it already has, or one whose lease ended before the claim came back.

The server hands out a running job again if another worker has swept its lease, or if a restart has lost the claim.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.outcomes import Done, Later
from echomq.runtime.periodic_loop import log

_YOUNG_S: Final = 0.05
"""A job claimed this recently is not handed out again yet. Leaving such jobs out saves comparing ids of short jobs."""

_PAUSE_PER_JOB_S: Final = 1e-5
"""Keeps the cost of indexing small at any concurrency."""

_STILL_RUNNING: Final = Later(1_000, yield_time=True)


def not_begun(active: ActiveJob) -> Later:
    """Log that a job's lease is over before its start, and return the outcome that gives it back if it still can."""
    log.warning("job %s is not begun: its lease is over, and another worker may have it", active.job.id)
    return Later(0)


class ClaimCheck:
    """Compares claimed jobs with a consumer's `active` ones. Times are monotonic seconds."""

    def __init__(self, active: Collection[ActiveJob], lease_ms: int) -> None:
        self._active = active
        self._lease_s = lease_ms / 1_000
        self._older: set[str] = set()
        self._index_at = 0.0
        self.cancel_requests: dict[str, str] = {}
        """By job id, the reasons of cancel requests that may have overtaken a claim under way."""

    def sort(self, claimed: list[ActiveJob], now: float) -> tuple[list[ActiveJob], list[ActiveJob]]:
        """Split one claim's jobs into those to start and those to settle at once, which get their outcome here.

        A job that is running already is in neither list: it goes on under the new token.
        """
        if self.cancel_requests:
            for active in claimed:
                if (reason := self.cancel_requests.pop(active.job.id, None)) is not None:
                    active.cancel(reason)
        if now >= self._index_at:
            self._index(now)
        came_back = self._older and not self._older.isdisjoint([active.job.id for active in claimed])
        if not came_back and claimed[0].lease_ends > now:
            return claimed, []
        # Of two entries for one job, the running one wins.
        held = {active.job.id: active for active in sorted(self._active, key=lambda each: each.outcome is None)}
        new = [active for active in claimed if not self._continues_old_run(held.get(active.job.id), active)]
        for active in new:
            if active.outcome is None and active.lease_ends <= now:
                active.outcome = not_begun(active)
        return [each for each in new if each.outcome is None], [each for each in new if each.outcome is not None]

    def _index(self, now: float) -> None:
        self._older = {active.job.id for active in self._active if now - active.claimed_at > _YOUNG_S}
        self._index_at = now + min(_YOUNG_S + len(self._active) * _PAUSE_PER_JOB_S, self._lease_s / 2)

    def _continues_old_run(self, old: ActiveJob | None, new: ActiveJob) -> bool:
        """The server has handed out `new`, and `old` is this consumer's earlier run of the same job, if any.

        If that is still running and valid, give it the new token and return True. Otherwise it may decide the outcome
        of `new`, which is then settled without running.
        """
        if old is None:
            return False
        is_valid = not old.lost and not old.check() and old.job.payload == new.job.payload
        if old.outcome is not None:
            if type(old.outcome) is Done and is_valid and new.job.attempts > old.job.attempts:
                new.outcome, new.run = old.outcome, old.run  # the server refuses it under the old token
        elif not is_valid:
            new.outcome = _STILL_RUNNING  # that run was told to end, or has outdated arguments
        else:
            old.job, old.lease_ends = new.job, new.lease_ends
            log.info("job %s came back while it is running here; it goes on", old.job.id)
            return True
        return False
