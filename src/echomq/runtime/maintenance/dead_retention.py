"""Purges dead jobs and trims the list of completed jobs in short steps, per the queue's settings (protocol §7)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from echomq.identity.text import counted
from echomq.protocol.call import Arg, Call
from echomq.protocol.keys import check_queue, keys
from echomq.protocol.replies import as_int
from echomq.protocol.scanning import DELETE_STEP
from echomq.protocol.verbs import admin
from echomq.protocol.views import queue_view
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

RETAIN_BEATS: Final = 30
"""Beats between retention passes."""

_MAX_EMPTY_STEPS: Final = 100
"""A retention pass stops after this many server calls that delete nothing. The next pass resumes from there."""


class Retention:
    """Applies one queue's retention settings. Without settings, a pass costs one call."""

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
        self._warned_at = 0

    async def warn_of_pile(self, conn: AsyncConnector) -> None:
        """Warn if dead jobs pile up without a limit, and again whenever their number has doubled."""
        dead = await conn.run(Call("count dead", (keys(self._queue).dead,), (), as_int, command="ZCARD"))
        if dead < queue_view.MANY_DEAD:
            self._warned_at = 0
        elif dead >= 2 * self._warned_at and (await conn.run(queue_view.queue(self._queue))).dead_pile_up:
            self._warned_at = dead
            log.warning("queue %s: %s", self._queue, queue_view.dead_warning(self._queue, dead))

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
            purged, after, trimmed, self.has_spared, chosen = await conn.run(call)
            total += purged
            self._purged += purged
            if had_spared and not self.has_spared:
                after = ""  # the scan may have passed jobs that are no longer spared
            elif purged == trimmed == 0:
                self._empty_steps += 1
                if not after:
                    break
            if should_pause():
                self._after, self._chosen = after, chosen
                return total
        if self._purged:
            log.info("queue %s: deleted %s past the retention limit", self._queue, counted(self._purged, "dead job"))
        self._after, self._purged, self._empty_steps = after, 0, 0
        return total
