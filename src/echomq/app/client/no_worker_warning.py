"""Warns a caller that waits for a result without a timeout if no worker is going to run the job."""

from __future__ import annotations

import logging
import time
from math import inf
from typing import Final

from echomq.protocol.call import Plan

log: Final = logging.getLogger("echomq")

AFTER_S = 10.0
"""The time between checks. It is long enough for a worker that is just starting to show up."""


class NoWorkerWarning:
    """Periodically checks that a queue's jobs can run, and warns once if they cannot."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._next_check_at = time.monotonic() + AFTER_S

    def check(self) -> Plan[None]:
        """Check the queue if a check is due."""
        if time.monotonic() < self._next_check_at:
            return
        from echomq.protocol.views import queue_view

        self._next_check_at = time.monotonic() + AFTER_S
        view: queue_view.QueueView = yield queue_view.queue(self._queue)
        if view.active > view.lapsed or (view.workers_alive and not (view.paused or view.workers_stuck)):
            return
        self._next_check_at = inf
        why = "no worker serves it: start one, as in `echomq worker tasks:mq`"
        if view.workers_stuck:
            why = "timed-out threads hold every slot of its workers: restart them"
        if view.paused:
            why = "it is paused: resume it with `echomq resume`"
        log.warning("still waiting for a result from queue %s, but %s, or pass a timeout", self._queue, why)
