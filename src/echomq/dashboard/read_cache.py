"""A cache of server reads, shared by all open pages so that ten visitors load the server no more than one does."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Generator, Hashable
from concurrent.futures import Future, wait
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from echomq.protocol.call import Plan, RoundTrip
from echomq.protocol.errors import ConnectError, DisconnectedError
from echomq.wire.calls import each_trip_through

T = TypeVar("T")

AWAY: Final = (ConnectError, DisconnectedError, TimeoutError)

MANY_QUEUES: Final = 500

_FRESH_S: Final = 2.0
_FRESHNESS_FACTOR: Final = 250
"""How long a cached result stays fresh, as a multiple of the CPU time that this process spent reading it.

CPU time roughly tracks the cost to the server, and is not inflated by a slow network.
"""
_FRESHNESS_FACTOR_MANY_QUEUES: Final = 1_000
"""The value that replaces `_FRESHNESS_FACTOR` when there are very many queues, which makes most reads expensive."""
_MAX_FRESH_S: Final = 150.0
_SLOW_S: Final = 0.03
"""A read that takes more CPU time than this is refreshed in the background, while pages show its previous result."""
_MAX_ENTRIES: Final = 128
_MAX_PAUSE_S: Final = 0.1


class StillReadingError(Exception):
    """A read did not finish in time. It continues in the background."""


@dataclass(slots=True)
class _Reading:
    renewal: Future[None] | None = None
    refusal: Exception | None = None
    last: tuple[Any, float] | None = None
    took_s: float = 0.0
    fresh_until: float = 0.0
    generation: int = -1


class Readings:
    """A cache of the latest result of each server read, by key. All times are from `time.monotonic`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: dict[Hashable, _Reading] = {}
        self.generation = 0
        """The number of actions that visitors have performed. Results from an earlier generation are stale."""
        self.under_way: dict[Hashable, object] = {}
        """The partial results of long-running reads, by cache key."""
        self._no_hurry = threading.Event()
        self._no_hurry.set()
        self._awaited = 0
        self._awaited_changed = threading.Condition()
        self.queue_names: tuple[str, ...] | None = None
        """The queue names from the latest read. If there are very many queues, this may be only the first ones."""
        self.away_since: float | None = None
        self.outage_reason = ""

    @property
    def many_queues(self) -> bool:
        return len(self.queue_names or ()) >= MANY_QUEUES

    def expire(self) -> None:
        """Mark all cached results as stale, after an action has changed something."""
        self.generation += 1

    def get(self, key: Hashable, read: Callable[[], T], wait_s: float | None = None) -> tuple[T, float]:
        """Return the value for `key` and the time it was read, calling `read` to refresh it if necessary.

        While the server is down, return the last known value.
        """
        with self._lock:
            reading = self._kept[key] = self._kept.pop(key, _Reading())
            if len(self._kept) > _MAX_ENTRIES:
                del self._kept[next(iter(self._kept))]
        generation = self.generation
        while renewal := self._renewal(reading, read):
            if self.away_since is not None:
                wait([renewal], _SLOW_S)
            if self.away_since is not None or (reading.took_s > _SLOW_S and self._is_recent(reading)):
                break
            if not wait([renewal], wait_s).done:
                raise StillReadingError
            # A refresh that started before a visitor's latest action may not show that action's effect. In that case,
            # loop and start another refresh.
            if reading.generation >= generation or reading.refusal or self.away_since is not None:
                break
        return self._last(reading)

    def has(self, key: Hashable) -> bool:
        """Return whether a value is cached for `key`, no matter how old."""
        return self._kept.get(key, _Reading()).last is not None

    def answers(self, read: Callable[[], object], wait_s: float) -> bool:
        """Return whether the server responds to `read` within `wait_s` seconds. The cache is bypassed."""
        reading = _Reading()
        if renewal := self._renewal(reading, read):
            wait([renewal], wait_s)
        return bool(reading.last or reading.refusal)

    @contextmanager
    def hurry(self) -> Generator[None]:
        """Pause slow background reads for the duration of the block, so they don't compete with a page for the GIL."""
        self._no_hurry.clear()
        try:
            yield
        finally:
            self._no_hurry.set()

    def giving_way(self, plan: Plan[T]) -> Plan[T]:
        """Wrap a read's plan so that it gives way to a page that must render quickly.

        Once the read has been running for a while, it pauses between round trips whenever a `hurry` block is active.
        """
        slow_at = time.monotonic() + _SLOW_S / 2

        def after_a_pause(trip: RoundTrip) -> Plan[Any]:
            if time.monotonic() > slow_at:
                self._no_hurry.wait(_MAX_PAUSE_S)
            return (yield trip)

        return each_trip_through(plan, after_a_pause)

    @contextmanager
    def awaited(self) -> Generator[None]:
        """Record, for the duration of the block, that a page is waiting for a read."""
        with self._awaited_changed:
            self._awaited += 1
        try:
            yield
        finally:
            with self._awaited_changed:
                self._awaited -= 1
                self._awaited_changed.notify_all()

    def behind_pages(self, plan: Plan[T]) -> Plan[T]:
        """Wrap a search plan so that it pauses between round trips while a page is waiting for a read.

        Otherwise the search would make that read several times slower.
        """

        def after_a_pause(trip: RoundTrip) -> Plan[Any]:
            with self._awaited_changed:
                self._awaited_changed.wait_for(lambda: not self._awaited, _MAX_PAUSE_S)
            return (yield trip)

        return each_trip_through(plan, after_a_pause)

    def kept(self, key: Hashable) -> tuple[Any, float, bool]:
        """Return the cached value, when it was read and whether it is recent, without contacting the server."""
        reading = self._kept.get(key, _Reading())
        recent = self._is_recent(reading)
        return *self._last(reading), recent

    def _last(self, reading: _Reading) -> tuple[Any, float]:
        if refusal := reading.refusal:
            raise refusal
        if reading.last is None:
            raise StillReadingError if self.away_since is None else ConnectError(self.outage_reason)
        return reading.last

    def _is_recent(self, reading: _Reading) -> bool:
        return reading.generation == self.generation and time.monotonic() < reading.fresh_until + _MAX_FRESH_S

    def _renewal(self, reading: _Reading, read: Callable[[], object]) -> Future[None] | None:
        """Return the future of the running refresh, starting one if necessary, or None if the value is still fresh."""
        with self._lock:
            if reading.generation == self.generation and time.monotonic() < reading.fresh_until:
                return None
            if reading.renewal is None or reading.renewal.done():
                renewal: Future[None] = Future()
                in_background(lambda: self._renew(reading, read, renewal))
                reading.renewal = renewal
            return reading.renewal

    def _renew(self, reading: _Reading, read: Callable[[], object], renewal: Future[None]) -> None:
        began, worked_s, generation = time.monotonic(), time.thread_time(), self.generation
        try:
            value = read()
        except AWAY as error:
            self.outage_reason, self.away_since, reading.refusal = str(error), self.away_since or began, None
        except Exception as error:  # noqa: BLE001  (raised again in the pages that need this reading)
            reading.refusal, reading.took_s, self.away_since = error, 0.0, None
        else:
            now = time.monotonic()
            reading.last, reading.refusal, self.away_since = (value, now), None, None
            reading.took_s = time.thread_time() - worked_s
            factor = _FRESHNESS_FACTOR_MANY_QUEUES if self.many_queues else _FRESHNESS_FACTOR
            reading.fresh_until = now + min(max(_FRESH_S, reading.took_s * factor), _MAX_FRESH_S)
            reading.generation = generation
        finally:
            renewal.set_result(None)


def in_background(work: Callable[[], object]) -> None:
    """Run `work` in a daemon thread, which does not keep the process from exiting."""
    threading.Thread(target=work, name="echomq-dashboard", daemon=True).start()
