"""Purges dead jobs and trims the list of completed jobs in short steps, per the queue's settings (protocol §7)."""

from __future__ import annotations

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
        self._after = ""
        self._warned_at = 0

    async def warn_of_pile(self, conn: AsyncConnector) -> None:
        """Warn if dead jobs pile up without a limit, and again whenever their number has doubled."""
        dead = await conn.run(Call("count dead", (keys(self._queue).dead,), (), as_int, command="ZCARD"))
        if dead < queue_view.MANY_DEAD:
            self._warned_at = 0
        elif dead >= 2 * self._warned_at and (await conn.run(queue_view.queue(self._queue))).dead_pile_up:
            self._warned_at = dead
            log.warning("queue %s: %s", self._queue, queue_view.dead_warning(self._queue, dead))

    async def apply(self, conn: AsyncConnector) -> int:
        """Run one pass, and return how many jobs were purged."""
        after, self._after = self._after, ""
        total = empty_steps = 0
        chosen: list[Arg] = []
        while empty_steps < _MAX_EMPTY_STEPS:
            step = admin.retention_step(self._queue, after=after, budget=self._budget, chosen=chosen)
            purged, after, trimmed, chosen = await conn.run(step)
            total += purged
            if purged == trimmed == 0:
                empty_steps += 1
                if not after:
                    break
        self._after = after
        if total:
            log.info("queue %s: deleted %s past the retention limit", self._queue, counted(total, "dead job"))
        return total
