"""Logs that a queue's jobs or schedules were dropped because their data was not on the server (protocol §12.1)."""

from __future__ import annotations

from echomq.protocol.call import Call
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int
from echomq.protocol.views import queue_view
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector


class MissingJobs:
    """Watches one queue's count of missing jobs. While nothing more is dropped, a check costs one command."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._logged_expiry_ms = 0

    async def report(self, conn: AsyncConnector) -> None:
        """Log an error if anything has been dropped since the last error."""
        # Each drop renews the count's expiry. The count alone would hide a second loss of the same size, if an operator
        # has cleared it in between.
        read_expiry = Call("count missing", (keys(self._queue).missing,), (), as_int, command="PEXPIRETIME")
        expiry_ms = await conn.run(read_expiry)
        if expiry_ms > 0 and expiry_ms != self._logged_expiry_ms:
            if missing := await conn.run(queue_view.missing_count(self._queue)):
                log.error("queue %s: %s", self._queue, queue_view.missing_warning(self._queue, missing))
            self._logged_expiry_ms = expiry_ms
