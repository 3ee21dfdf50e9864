"""Async and blocking subscriptions to a queue's job events (protocol §10)."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from types import TracebackType
from typing import Generic, Self, TypeVar, cast, overload

from echomq.identity.errors import InvalidInputError
from echomq.protocol.keys import keys
from echomq.protocol.views.handle_view import progress_value
from echomq.wire import AsyncConnector, Connector
from echomq.wire.connectors.blocking_subscription import Subscription
from echomq.wire.subscriptions import AsyncSubscription, Message

S = TypeVar("S", bound=AsyncSubscription | Subscription)


@dataclass(frozen=True, slots=True)
class Event:
    """An event about a job."""

    event: str
    """What happened: `enqueued`, `scheduled`, `active`, `progress`, `completed`, `retried`, `delayed`, `stalled`,
    `cancelled` or `dead`.
    """
    job: str
    """The job's id."""
    more: Mapping[str, str]
    """The event's other fields, all as strings."""

    @property
    def error(self) -> str | None:
        """The error of a `retried`, `dead` or `cancelled` event."""
        return self.more.get("error")

    @property
    def progress(self) -> float | str | None:
        """The value of a `progress` event."""
        return progress_value(self.more.get("progress"), number="number" in self.more)

    @property
    def attempt(self) -> int | None:
        """The attempt number, which starts at 1 and grows with each failure."""
        text = self.more.get("attempt", "")
        return int(text) if text.isdecimal() else None


def read(data: bytes) -> Event | None:
    """Parse a message. Return None unless it is a JSON object of strings with `event` and `job`."""
    try:
        found: object = json.loads(data)
    except ValueError, RecursionError:
        return None
    if not isinstance(found, dict):
        return None
    members = cast("dict[str, object]", found)
    texts = {name: value for name, value in members.items() if isinstance(value, str)}
    event, job = texts.pop("event", ""), texts.pop("job", "")
    return Event(event, job, texts) if event and job and len(texts) + 2 == len(members) else None


def cancel_request_in(data: bytes) -> tuple[str, str] | None:
    """Return the job id and reason if the event is a cancel request for an active job, else None."""
    if b'"cancelled"' not in data:  # a hot path when every job publishes events
        return None
    match read(data):
        case Event("cancelled", job_id, {"state": "active", "error": reason}):
            return job_id, reason or "cancelled"
        case _:
            return None


class _Reader(Generic[S]):
    """The base of the async and blocking readers."""

    def __init__(self, subscription: S) -> None:
        self._subscription: S = subscription
        self.malformed = 0
        """The number of messages skipped because they were not valid events."""

    @property
    def dropped(self) -> int:
        """The number of messages lost because this reader was too slow."""
        return self._subscription.dropped

    @property
    def restored(self) -> int:
        """The number of reconnects. Events may have been missed during each."""
        return self._subscription.restored

    def _read(self, message: Message) -> Event | None:
        event = read(message.data)
        self.malformed += event is None
        return event


class AsyncEvents(_Reader[AsyncSubscription]):
    """A stream of a queue's events. Use it with `async with` and `async for`."""

    async def get(self) -> Event | None:
        """Wait for the next event. Return None once the subscription has ended."""
        while (message := await self._subscription.get()) is not None:
            if (event := self._read(message)) is not None:
                return event
        return None

    async def __aenter__(self) -> Self:
        await self._subscription.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._subscription.__aexit__(kind, error, trace)

    async def __aiter__(self) -> AsyncIterator[Event]:
        async for message in self._subscription:
            if (event := self._read(message)) is not None:
                yield event


class Events(_Reader[Subscription]):
    """A stream of a queue's events. Use it with `with` and `for`, from one thread at a time."""

    def get(self, timeout: float | None = None) -> Event | None:
        """Wait for the next event. Return None once closed, or after `timeout` seconds without a message."""
        while (message := self._subscription.get(timeout)) is not None:
            if (event := self._read(message)) is not None:
                return event
        return None

    def close(self) -> None:
        """End the subscription, and unblock any thread that waits for an event."""
        self._subscription.close()

    def __enter__(self) -> Self:
        self._subscription.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._subscription.__exit__(kind, error, trace)

    def __iter__(self) -> Iterator[Event]:
        while (event := self.get()) is not None:
            yield event


@overload
def events(conn: AsyncConnector, queue: str) -> AsyncEvents: ...
@overload
def events(conn: Connector, queue: str) -> Events: ...
def events(conn: AsyncConnector | Connector, queue: str) -> AsyncEvents | Events:
    """Subscribe to the events of `queue`. The subscription is restored after a lost connection.

    `conn` is a connector, as `connect(url)` or `aconnect(url)` returns it, and `queue` must include the app's prefix.
    Delivery is at most once: events published while nobody is subscribed or connected are lost.
    """
    channel = keys(queue).events
    if isinstance(conn, AsyncConnector):
        return AsyncEvents(conn.subscribe(channel))
    if isinstance(conn, Connector):
        return Events(conn.subscribe(channel))
    raise InvalidInputError(f"events() needs a Connector or an AsyncConnector, not {type(conn).__name__}")
