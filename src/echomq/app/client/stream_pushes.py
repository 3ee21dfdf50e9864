"""One listener's subscription to the items that a job's runs publish.

All subscriptions of an event loop share one connection. Each runs in its own task, so a listener never waits to
subscribe or to unsubscribe. Losing a published item (a push) is harmless, because `stream_reader.py` can read the same
items from the stored list.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from contextlib import suppress
from functools import cache
from typing import Final

from echomq.app.client.connections import Connections
from echomq.protocol.errors import EchoMQError, ServerError
from echomq.protocol.verbs import output
from echomq.wire.loop_lifetime import background_task
from echomq.wire.outage import is_outage

_log: Final = logging.getLogger("echomq")

_MAX_PUSHES: Final = 32
"""The size of the push buffer. A listener that falls further behind loses the oldest pushes."""
_IDLE_S: Final = 5.0
"""How long a `PushReceiver` stays subscribed while its listener does not ask for published items."""
_RETRY_S: Final = 5.0


class PushReceiver:
    """Buffers a job's pushes on the running loop. A None in the buffer means that pushes may have been missed."""

    def __init__(self, connections: Connections, queue: str, job_id: str) -> None:
        self._connections = connections
        self._channel = output.channel(queue, job_id, connections.server.database)
        self._pushes = deque[output.Push | None](maxlen=_MAX_PUSHES)
        self._wake = asyncio.Event()
        self._was_asked = True
        self._loop = asyncio.get_running_loop()
        self._idle_timer = self._loop.call_later(_IDLE_S, self._close_if_idle)
        self._task = background_task(self._run(), name=f"echomq {job_id} pushes")

    @property
    def is_usable(self) -> bool:
        """Whether the receiver is open and belongs to the running loop.

        After a fork, a blocking listener has a new loop.
        """
        return self._loop is asyncio.get_running_loop() and not (self._task.done() or self._task.cancelling())

    async def wait(self, timeout_s: float) -> list[output.Push | None]:
        """Return the buffered pushes as soon as there are any, or an empty list after the timeout."""
        self._was_asked = True
        if not self._pushes:
            self._wake.clear()
            timer = self._loop.call_later(timeout_s, self._wake.set)
            try:
                await self._wake.wait()
            finally:
                timer.cancel()
        pushes = list(self._pushes)
        self._pushes.clear()
        return pushes

    def close(self) -> None:
        """Unsubscribe soon. Any thread may call this."""
        with suppress(RuntimeError):  # the loop is closed, and so is its connection
            self._loop.call_soon_threadsafe(self._close)

    def _close(self) -> None:
        self._idle_timer.cancel()
        self._pushes.clear()
        if not self._task.cancelling():  # a second cancellation would interrupt the UNSUBSCRIBE
            self._task.cancel()

    def _close_if_idle(self) -> None:
        if self._was_asked:
            self._was_asked = False
            self._idle_timer = self._loop.call_later(_IDLE_S, self._close_if_idle)
        else:
            self._close()

    async def _run(self) -> None:
        try:
            await self._receive()
        except EchoMQError as error:
            _log.debug("could not subscribe to %s: %s", self._channel, error)
            if isinstance(error, ServerError) and not is_outage(error):
                _warn_once_of_refusal()
            self._add(None)
            await asyncio.sleep(_RETRY_S)  # when this task ends, the listener starts another receiver

    async def _receive(self) -> None:
        await self._connections.for_this_loop()
        connector = self._connections.listener()
        # Open the connection first, or the subscription would be sent twice: once here, and once on connecting.
        if connector.wire is None:
            await connector.execute("PING")
        async with connector.subscribe(self._channel, buffer=_MAX_PUSHES) as messages:
            self._add(None)
            while (message := await messages.get()) is not None:
                self._add(output.push_in(message.data))
        self._add(None)

    def _add(self, push: output.Push | None) -> None:
        self._pushes.append(push)
        self._wake.set()


@cache
def _warn_once_of_refusal() -> None:
    _log.warning(
        "the server refused a subscription to a job's stream, so listeners will poll and receive items later: grant "
        "the ACL user &emq:* and +@pubsub"
    )
