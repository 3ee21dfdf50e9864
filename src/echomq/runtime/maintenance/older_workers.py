"""Warns if workers older than version 0.4 also serve a queue, because they ignore some options."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Final

from echomq.identity.version import OLDER_WORKERS, is_before_0_4
from echomq.protocol.verbs import workers
from echomq.protocol.views.queue_view import LIVE_MS
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

_MAX_WORKERS_TO_RECHECK: Final = 20
"""With more workers than this, the check runs only at startup.

Otherwise, during a deploy, every worker would read all the heartbeats many times.
"""


class OlderWorkers:
    """Checks the versions of a queue's workers whenever their number changes, until it has warned once."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._count = 0
        self._has_warned = False

    async def check(self, conn: AsyncConnector, count: int) -> None:
        before, self._count = self._count, count
        if self._has_warned or count in (1, before) or (before and count > _MAX_WORKERS_TO_RECHECK):
            return
        for worker in await conn.run(workers.seen(self._queue)):
            # Any client may have written the heartbeat, so it may be malformed.
            with suppress(ValueError, AttributeError, RecursionError):
                if worker.silent_ms <= LIVE_MS and is_before_0_4(json.loads(worker.info).get("version")):
                    self._has_warned = True
                    log.warning("queue %s is also served by %r. %s", self._queue, worker.name, OLDER_WORKERS)
                    return
