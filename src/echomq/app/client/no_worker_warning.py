"""Tells somebody who waits for a result without a timeout that no worker will give one."""

from __future__ import annotations

import logging
import time
from math import inf
from typing import Final

from echomq.protocol.call import Plan

log: Final = logging.getLogger("echomq")

AFTER_S = 10.0
"""Long enough for a worker that is just starting to show up."""


class NoWorkerWarning:
    """Looks at a queue now and then, and warns once."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._look_at = time.monotonic() + AFTER_S

    def check(self) -> Plan[None]:
        """Look, if it is time."""
        if time.monotonic() < self._look_at:
            return
        from echomq.protocol.views import queue_view

        self._look_at = time.monotonic() + AFTER_S
        seen: queue_view.QueueView = yield queue_view.queue(self._queue)
        if seen.active > seen.lapsed or (seen.workers_alive and not (seen.paused or seen.workers_stuck)):
            return
        self._look_at = inf
        why = "no worker serves it: start one, as in `echomq worker tasks:mq`"
        if seen.workers_stuck:
            why = "timed-out threads hold every slot of its workers: restart them"
        if seen.paused:
            why = "it is paused: resume it with `echomq resume`"
        log.warning("still waiting for a result from queue %s, but %s, or give the wait a timeout", self._queue, why)
