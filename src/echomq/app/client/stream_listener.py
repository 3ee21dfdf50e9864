"""Runs a `StreamReader`, blocking or async. It waits for published items (pushes), and polls if any are missing.

On a cluster it only polls, because every node would receive every published item.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

from echomq.app.client import blocking_wait
from echomq.app.client.stream_pushes import PushReceiver
from echomq.app.client.stream_reader import Item, Position, Source, StreamReader
from echomq.protocol.errors import EchoMQError
from echomq.protocol.verbs.output import Push


class StreamListener:
    """Gets the items after the position `seen`. Call `read` or `aread` until the reader is done, and then `close`."""

    def __init__(self, job: Source, seen: Position) -> None:
        self.reader = StreamReader(job, seen)
        self._job = job
        self._receiver: PushReceiver | None = None

    def read(self) -> list[Item]:
        """Return the next items, or an empty list if there are none after waiting for `reader.pause_s` seconds."""
        items = self.reader.take(self._pause()) if self.reader.pause_s else None
        return self._job.mq.run(self.reader.poll()) if items is None else items

    async def aread(self) -> list[Item]:
        """Async version of `read`."""
        items = self.reader.take(await self._apause()) if self.reader.pause_s else None
        return await self._job.mq.arun(self.reader.poll()) if items is None else items

    def restart(self) -> None:
        """Go back to the first item."""
        self.reader = StreamReader(self._job, Position())

    def close(self) -> None:
        if self._receiver is not None:
            self._receiver.close()

    def _pause(self) -> list[Push | None]:
        mq = self._job.mq
        if not (blocking_wait.must_poll() or mq.connection().is_cluster):
            with suppress(EchoMQError):  # another thread has closed the app, and its background loop with it
                return mq.wait_for(self._wait_for_pushes())
        time.sleep(self.reader.pause_s)
        return []

    async def _apause(self) -> list[Push | None]:
        if self._receiver is not None or not (await self._job.mq.aconnection()).is_cluster:
            return await self._wait_for_pushes()
        await asyncio.sleep(self.reader.pause_s)
        return []

    async def _wait_for_pushes(self) -> list[Push | None]:
        if self.reader.queue is None:  # an outage interrupted the search for the job's queue
            await asyncio.sleep(self.reader.pause_s)
            return []
        if self._receiver is None or not self._receiver.is_usable:
            self._receiver = PushReceiver(self._job.mq.backend.connections, self.reader.queue, self._job.id)
        return await self._receiver.wait(self.reader.pause_s)
