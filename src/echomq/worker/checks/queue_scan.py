"""A worker's background scan for queues that their senders did not add to the queue index (protocol §2)."""

from __future__ import annotations

import asyncio
import logging
from itertools import count
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol import queue_index
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.worker.checks.missing_data import DataWatch
from echomq.worker.checks.replica_watch import ReplicaWatch

log: Final = logging.getLogger("echomq.worker")

INTERVAL_MS = 10_000
"""The interval between steps of the scan for unindexed queues. All workers advance one shared scan."""
_STEPS_PER_MINUTE: Final = 60_000 // INTERVAL_MS


async def scan_for_queues(factory: ConnectionFactory, data_watch: DataWatch) -> None:
    """Keep the scan going until cancelled.

    The same connection checks before each step that the server still has its data, and once a minute its replicas.
    """
    replica_watch, steps = ReplicaWatch(), count(1)
    while True:
        await asyncio.sleep(INTERVAL_MS / 1_000)  # don't scan at startup, or right after a failure
        try:
            async with await factory.aconnect("queue-scan") as conn:
                while True:
                    await data_watch.check(conn)
                    if next(steps) % _STEPS_PER_MINUTE == 0:
                        await replica_watch.check(conn)
                    await conn.run(queue_index.scan_if_due(INTERVAL_MS))
                    await asyncio.sleep(INTERVAL_MS / 1_000)  # until the next scan is due
        except EchoMQError as error:
            log.debug("could not scan for unlisted queues, and will try again: %s", error)
