"""Warns an app's worker that workers before 0.4 serve its queue too, because those leave out some options."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Final

from echomq.identity.version import OLDER_WORKERS, is_before_0_4
from echomq.protocol.verbs import workers
from echomq.protocol.views.queue_view import LIVE_MS
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

_FEW: Final = 20
"""Beyond so many workers it looks only when it starts, or a deploy would have each read all the others many times."""


class OlderWorkers:
    """Looks at a queue's workers when their number changes, until it has warned once."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._count = 0
        self._has_warned = False

    async def check(self, conn: AsyncConnector, count: int) -> None:
        before, self._count = self._count, count
        if self._has_warned or count in (1, before) or (before and count > _FEW):
            return
        for each in await conn.run(workers.seen(self._queue)):
            with suppress(ValueError, AttributeError, RecursionError):  # any client may have written it
                if each.silent_ms <= LIVE_MS and is_before_0_4(json.loads(each.info).get("version")):
                    self._has_warned = True
                    log.warning("queue %s is also served by %r. %s", self._queue, each.name, OLDER_WORKERS)
                    return
