"""Purges dead jobs and trims the list of completed jobs in short steps, per the queue's settings (protocol §7)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from echomq.helpers.text import counted
from echomq.protocol.call import Arg, Call, Plan
from echomq.protocol.keys import check_queue, keys
from echomq.protocol.replies import as_int
from echomq.protocol.scanning import DELETE_STEP
from echomq.protocol.verbs import admin
from echomq.protocol.views import queue_view
from echomq.protocol.views.relatives import Place
from echomq.runtime.maintenance.withdrawn_flows import withdrawn_flow
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

RETAIN_BEATS: Final = 30
"""Beats between retention passes."""

_MAX_EMPTY_STEPS: Final = 100
"""A retention pass stops after this many server calls that delete nothing. The next pass resumes from there."""


class Retention:
    """Applies one queue's retention settings, or the default. With nothing to delete, a pass costs one call."""

    def __init__(self, queue: str, *, budget: int = DELETE_STEP) -> None:
        self._queue = check_queue(queue)
        self._budget = budget
        self.spares_owed = False
        """Whether to keep the dead jobs whose rows may be needed for callbacks that have yet to be enqueued."""
        self.has_spared = False
        """Whether the last step may have kept such jobs beyond a limit."""
        self._after: str = ""
        self._chosen: Sequence[Arg] = ()
        self._purged = self._empty_steps = 0
        """The counts of the pass in progress."""
        self._flow_jobs: dict[Place, bool] = {}
        """The jobs of the flows that this pass has read, each with whether it may be deleted."""
        self._warned_at = 0

    async def warn_of_pile(self, conn: AsyncConnector) -> None:
        """Warn if dead jobs pile up without a limit, and again whenever their number has doubled."""
        dead = await conn.run(Call("count dead", (keys(self._queue).dead,), (), as_int, command="ZCARD"))
        if dead < queue_view.MANY_DEAD:
            self._warned_at = 0
        elif dead >= 2 * self._warned_at and (pile := (await conn.run(queue_view.queue(self._queue))).dead_pile):
            self._warned_at = dead
            log.warning("queue %s: %s", self._queue, queue_view.dead_warning(self._queue, pile))

    async def apply(self, conn: AsyncConnector, should_pause: Callable[[], bool] = lambda: False) -> int:
        """Run one pass, and return how many jobs this call purged. After a pause, the next call continues the pass."""
        after, self._after = self._after, ""
        chosen, self._chosen = self._chosen, ()
        total = 0
        while self._empty_steps < _MAX_EMPTY_STEPS:
            call = admin.retention_step(
                self._queue, after=after, budget=self._budget, chosen=chosen, spares_owed=self.spares_owed
            )
            had_spared = self.has_spared
            purged, after, trimmed, self.has_spared, chosen, examined, in_flows = await conn.run(call)
            purged += await conn.run(self._purge_in_flows(in_flows)) if in_flows else 0
            total += purged
            self._purged += purged
            if had_spared and not self.has_spared:
                after = ""  # the scan may have passed jobs that are no longer spared
            elif purged == trimmed == examined == 0:
                self._empty_steps += 1
                if not after:
                    break
            if should_pause():
                self._after, self._chosen = after, chosen
                return total
        if self._purged:
            log.info("queue %s: deleted %s past the retention limit", self._queue, counted(self._purged, "dead job"))
        self._after, self._purged, self._empty_steps = after, 0, 0
        self._flow_jobs = {}
        return total

    def _purge_in_flows(self, ids: Sequence[str]) -> Plan[int]:
        for job_id in ids:
            if (self._queue, job_id) not in self._flow_jobs:
                self._flow_jobs |= yield from withdrawn_flow((self._queue, job_id))
        withdrawn = [job_id for job_id in ids if self._flow_jobs[self._queue, job_id]]
        return (yield admin.purge_dead(self._queue, withdrawn)) if withdrawn else 0
