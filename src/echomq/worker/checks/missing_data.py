"""Logs why jobs may be missing: the server has lost its data, its folder is new, or a queue is an incomplete copy."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from echomq.app.app import App
from echomq.identity.errors import EchoMQError
from echomq.protocol.verbs import copying, workers
from echomq.protocol.views.queue_view import copy_warning
from echomq.runtime.consumer.consumer import Consumer
from echomq.wire import AsyncConnector

if TYPE_CHECKING:
    from echomq.wire.embedded import EmbeddedSource

log: Final = logging.getLogger("echomq.worker")


class DataWatch:
    """Notices when the server's data is no longer the data that this worker has been serving (protocol §2).

    Every worker compares the data's id with the one that it read last, so all report a loss, not only the first.
    """

    def __init__(self, *, uses_data_id: bool) -> None:
        self._uses_data_id = self._needs_first_read = uses_data_id
        self._data_id: str | None = None

    def check_at_start(self, queue: str, consumer: Consumer) -> None:
        """Check the queue of a consumer that has just started. For the first consumer, also read the data's id.

        The replies are not awaited, so that a cluster's frozen primary does not hold up the other queues.
        """
        with suppress(EchoMQError):  # the consumer itself reports an outage
            consumer.submit(copying.is_incomplete(queue)).add_done_callback(partial(_report_copy, queue))
            if self._needs_first_read:
                self._needs_first_read = False
                consumer.submit(workers.data_id()).add_done_callback(self._on_first_read)

    async def check(self, conn: AsyncConnector) -> None:
        """Read the data's id, and log an error if it has changed."""
        if not self._uses_data_id:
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

    def _on_first_read(self, reply: asyncio.Future[str]) -> None:
        if not reply.cancelled() and reply.exception() is None:
            self._data_id = reply.result()


def missing_folder(mq: App) -> Path | None:
    """Return the embedded server's folder if the app uses one that does not exist yet, so connecting will create it."""
    server = mq.backend.connections.server
    if server.target is not None or mq.backend.test is not None:
        return None
    source = cast("EmbeddedSource", server.source())
    return source.home if source.is_missing else None


def report_new_folder(home: Path) -> None:
    """Log that the worker has created its data folder, which is a mistake if its jobs were sent to another one."""
    log.info(
        "created a new, empty data folder at %s; if you expected jobs to be waiting, start the worker in the sender's "
        "working directory, or set ECHOMQ_HOME (or the app's home=) to the sender's data folder",
        home,
    )


def _report_copy(queue: str, is_incomplete: asyncio.Future[bool]) -> None:
    if not is_incomplete.cancelled() and is_incomplete.exception() is None and is_incomplete.result():
        log.error("queue %s: %s", queue, copy_warning(queue))
