"""Pub/sub: the bounded message buffers that both connectors use, and the async subscription.

A full buffer drops its oldest message and counts it, so a slow reader sees recent messages and memory stays bounded.
Delivery is at most once; `restored` counts the reconnects, during which messages may have been missed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Reply
from echomq.protocol.errors import EchoMQError

BUFFER: Final = 1_000
"""The default number of unread messages that are kept for a subscriber."""


@dataclass(frozen=True, slots=True)
class Message:
    """A message published to a channel."""

    channel: str
    data: bytes


class MessageBuffer:
    """One subscriber's unread messages, and a count of those dropped."""

    def __init__(self, channels: tuple[str, ...], buffer: int = BUFFER) -> None:
        if not channels:
            raise InvalidInputError("subscribe() needs at least one channel")
        for channel in channels:
            if not isinstance(channel, str) or not channel:
                raise InvalidInputError(f"a channel must be a non-empty string, not {channel!r}")
        if buffer < 1:
            raise InvalidInputError(f"buffer must be at least 1 message, not {buffer!r}")
        self.channels = tuple(dict.fromkeys(channels))
        self.messages: deque[Message] = deque(maxlen=buffer)
        self.dropped = 0
        self.restored = 0
        self.attached = False
        self.ended = False
        self.error: EchoMQError | None = None
        self.wake_reader: Callable[[], None] = _nothing

    def put(self, message: Message) -> None:
        """Add `message`, dropping the oldest if the buffer is full."""
        if len(self.messages) == self.messages.maxlen:
            self.dropped += 1
        self.messages.append(message)
        self.wake_reader()

    def end(self, error: EchoMQError | None = None) -> None:
        """Mark the end of the stream, caused by `error` or by closing."""
        if not self.ended:
            self.ended = True
            self.error = error
            self.wake_reader()


class ChannelMap:
    """Maps a connection's channels to the buffers subscribed to them."""

    def __init__(self) -> None:
        self._inboxes: dict[bytes, list[MessageBuffer]] = {}

    def __bool__(self) -> bool:
        return bool(self._inboxes)

    def names(self) -> tuple[bytes, ...]:
        return tuple(self._inboxes)

    def inboxes(self) -> tuple[MessageBuffer, ...]:
        return tuple({id(inbox): inbox for inboxes in self._inboxes.values() for inbox in inboxes}.values())

    def add(self, inbox: MessageBuffer) -> tuple[bytes, ...]:
        """Add a buffer and return the channels that had no subscriber before."""
        new: list[bytes] = []
        for channel in inbox.channels:
            name = channel.encode()
            if name not in self._inboxes:
                new.append(name)
            self._inboxes.setdefault(name, []).append(inbox)
        inbox.attached = True
        return tuple(new)

    def remove(self, inbox: MessageBuffer) -> tuple[bytes, ...]:
        """Remove a buffer and return the channels that now have no subscriber."""
        gone: list[bytes] = []
        for channel in inbox.channels:
            name = channel.encode()
            inboxes = self._inboxes.get(name, [])
            if inbox in inboxes:
                inboxes.remove(inbox)
                if not inboxes:
                    del self._inboxes[name]
                    gone.append(name)
        return tuple(gone)

    def deliver(self, push: list[Reply]) -> None:
        """Deliver a published message to its subscribers. Other pushes are ignored."""
        if len(push) != 3 or push[0] != b"message":
            return
        channel, data = push[1], push[2]
        if isinstance(channel, bytes) and isinstance(data, bytes):
            message = Message(channel.decode("utf-8", "replace"), data)
            for inbox in self._inboxes.get(channel, ()):
                inbox.put(message)


class AsyncSubscription:
    """A stream of messages. Iterate with `async for`, optionally inside `async with`.

    It ends when you leave it or close its connector, and raises if the server refuses it permanently.
    """

    def __init__(
        self,
        inbox: MessageBuffer,
        attach: Callable[[MessageBuffer], Awaitable[None]],
        detach: Callable[[MessageBuffer], Awaitable[None]],
    ) -> None:
        self._inbox = inbox
        self._attach = attach
        self._detach = detach
        self._waiter: asyncio.Future[None] | None = None
        inbox.wake_reader = self._wake

    @property
    def dropped(self) -> int:
        """The number of messages dropped because the reader was too slow."""
        return self._inbox.dropped

    @property
    def restored(self) -> int:
        """The number of reconnects. Messages may have been missed during each."""
        return self._inbox.restored

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def get(self) -> Message | None:
        """Return the next message, or None once the subscription ends."""
        inbox = self._inbox
        while not inbox.messages:
            if inbox.error is not None:
                raise inbox.error
            if inbox.ended:
                return None
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        return inbox.messages.popleft()

    async def __aenter__(self) -> AsyncSubscription:
        await self._attach(self._inbox)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._inbox.end()
        await self._detach(self._inbox)

    def __aiter__(self) -> AsyncIterator[Message]:
        return self._messages()

    async def _messages(self) -> AsyncGenerator[Message]:
        alone = not self._inbox.attached
        if alone:
            await self._attach(self._inbox)
        try:
            while (message := await self.get()) is not None:
                yield message
        finally:
            if alone:
                await self.__aexit__(None, None, None)


def _nothing() -> None:
    pass
