"""Pub/sub for the blocking connector.

Each subscription has its own connection, so that waiting for messages does not hold up threads that make calls.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from types import TracebackType

from echomq.helpers.forks import notice_fork, on_fork
from echomq.protocol.backoff import delay_ms
from echomq.protocol.call import Reply
from echomq.protocol.errors import ConnectError, EchoMQError
from echomq.wire.connector_options import RECONNECT
from echomq.wire.connectors.blocking_connection import BlockingConnection, TurnedAwayError
from echomq.wire.handshake import PERMANENT_ERRORS
from echomq.wire.network_errors import SilenceError, raise_if_interruption
from echomq.wire.resp import raw
from echomq.wire.subscriptions import ChannelMap, Message, MessageBuffer

_FOREVER = float("inf")


class Subscription:
    """A stream of messages for one thread at a time. Enter it, then iterate or call `get`.

    It resubscribes after a lost connection, and raises if the server refuses it permanently.
    """

    def __init__(self, inbox: MessageBuffer, connect: Callable[[], BlockingConnection], timeout: float) -> None:
        self._inbox = inbox
        self._connect = connect
        self._timeout = timeout
        self._connection: BlockingConnection | None = None
        self._channels = ChannelMap()
        self._channels.add(inbox)
        self._failures = 0
        self._ping_at = 0.0
        self._was_connected = False
        on_fork(self, type(self).after_fork)

    @property
    def dropped(self) -> int:
        """The number of messages dropped because the reader was too slow."""
        return self._inbox.dropped

    @property
    def restored(self) -> int:
        """The number of reconnects. Messages may have been missed during each."""
        return self._inbox.restored

    def get(self, timeout: float | None = None) -> Message | None:
        """Return the next message, or None after `timeout` seconds (None: no limit) or once the subscription ends."""
        notice_fork()
        inbox = self._inbox
        deadline = _FOREVER if timeout is None else time.monotonic() + timeout
        while not inbox.messages and not inbox.ended:
            connection = self._connection
            try:
                if connection is None:
                    connection = self._connection = self._subscribe()
                for push in self._listen(connection, deadline):
                    self._channels.deliver(push)
            except SilenceError:
                return None
            except OSError as error:
                raise_if_interruption(error)
                self._connection = None
            except PERMANENT_ERRORS:
                raise
            except ConnectError:
                self._failures += 1
                pause = delay_ms(RECONNECT, self._failures) / 1_000
                if time.monotonic() + pause > deadline:
                    # Wait until the deadline before returning, so that a caller's polling loop does not spin.
                    time.sleep(max(0.0, deadline - time.monotonic()))
                    return None
                time.sleep(pause)  # back off
        return inbox.messages.popleft() if inbox.messages else None

    def _listen(self, connection: BlockingConnection, deadline: float) -> list[list[Reply]]:
        """Return the next pushes. A quiet connection is pinged, and closed if the previous ping is still unanswered."""
        if deadline > time.monotonic() >= self._ping_at:
            self._ping_at = time.monotonic() + self._timeout
            connection.ping()
        try:
            pushes = connection.listen(min(deadline, self._ping_at))
        except SilenceError:
            if deadline <= time.monotonic():
                raise
            return []
        self._ping_at = time.monotonic() + self._timeout
        return pushes

    def _subscribe(self) -> BlockingConnection:
        connection = self._connect()
        try:
            answers = connection.ask([raw("SUBSCRIBE", name) for name in self._channels.names()], self._timeout)
        except (TimeoutError, TurnedAwayError) as error:
            connection.close()
            raise_if_interruption(error)
            raise ConnectError(f"{connection.target.address} did not answer SUBSCRIBE") from error
        for answer in answers:
            if isinstance(answer, EchoMQError):
                connection.close()
                raise answer
        if self._was_connected:
            self._inbox.restored += 1
        self._was_connected = True
        self._failures = 0
        self._ping_at = time.monotonic() + self._timeout
        return connection

    def close(self) -> None:
        """End the subscription. A thread waiting in `get` returns."""
        notice_fork()
        self._inbox.end()
        if self._connection is not None:
            self._connection.interrupt()

    def __enter__(self) -> Subscription:
        notice_fork()
        if self._connection is None:
            self._connection = self._subscribe()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._inbox.end()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def __iter__(self) -> Iterator[Message]:
        while (message := self.get()) is not None:
            yield message

    def after_fork(self) -> None:
        """Leave the connection to the parent. The child subscribes again."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
