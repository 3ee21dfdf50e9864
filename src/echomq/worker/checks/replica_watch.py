"""Logs a warning if a primary stays without a replica. `inspect/missing_replicas.py` finds such primaries."""

from __future__ import annotations

import logging
from typing import Final

from echomq.app.inspect.missing_replicas import ReplicaCheck, no_replica_warning
from echomq.wire import AsyncConnector

log: Final = logging.getLogger("echomq.worker")

_WARN_EVERY_MINUTES: Final = 10
"""Also the delay before the first warning, which is longer than a restart or a failover takes."""


class ReplicaWatch:
    """Counts for how long each primary has been without a replica."""

    def __init__(self) -> None:
        self._check = ReplicaCheck()
        self._minutes_alone: dict[str, int] = {}

    async def check(self, conn: AsyncConnector) -> None:
        """Ask the servers, and warn if it is time. Call this once a minute."""
        primaries = await conn.run(self._check.primaries_without_replica(conn))
        self._minutes_alone = {primary: self._minutes_alone.get(primary, -1) + 1 for primary in primaries}
        for primary, minutes in self._minutes_alone.items():
            if minutes and minutes % _WARN_EVERY_MINUTES == 0:
                log.warning("%s", no_replica_warning(primary))
