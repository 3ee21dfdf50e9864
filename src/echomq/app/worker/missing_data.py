"""Logs an error if a worker's server has lost its data, or if one of the worker's queues is an incomplete copy."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.verbs import copying, workers
from echomq.protocol.views.queue_view import copy_warning
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.wire import AsyncConnector

log: Final = logging.getLogger("echomq.worker")


class DataWatch:
    """Notices when the server's data is no longer the data that this worker has been serving (protocol §2).

    Every worker compares the data's id with the one that it read last, so all report a loss, not only the first.
    """

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._data_id: str | None = None

    async def check(self, conn: AsyncConnector) -> None:
        if not self._is_enabled:
            return
        with suppress(EchoMQError):  # the next check may get through
            data_id = await conn.run(workers.data_id())
            if self._data_id not in (None, data_id):
                log.error(
                    "the server has lost its data, or was replaced by an empty one: waiting jobs, results, and the "
                    "schedules, limits and pauses that were set at run time are gone; restore a backup, and check that "
                    "the server keeps its append-only file on a persistent disk"
                )
            self._data_id = data_id


async def check_at_start(factory: ConnectionFactory, data_watch: DataWatch, queues: Iterable[str]) -> None:
    """Read the data's id, and report the queues that are incomplete copies. Only a failure to connect is raised."""
    async with await factory.aconnect("start") as conn:
        await asyncio.gather(data_watch.check(conn), *(_check_copy(conn, queue) for queue in queues))


async def _check_copy(conn: AsyncConnector, queue: str) -> None:
    with suppress(EchoMQError):  # the queue's consumer reports an outage
        if await conn.run(copying.is_incomplete(queue)):
            log.error("queue %s: %s", queue, copy_warning(queue))
