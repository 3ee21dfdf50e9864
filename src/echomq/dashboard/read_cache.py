"""Readings of the server that all open pages share, so that ten visitors cost it as much as one."""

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
_REST: Final = 250
"""A reading is kept so many times its processor time here, which follows the server's and ignores a slow network."""
_REST_WITH_MANY: Final = 1_000
"""The same with very many queues, where most readings are costly."""
_LONGEST_S: Final = 150.0
_SLOW_S: Final = 0.03
"""A reading that takes longer is renewed in the background, while pages show the one before."""
_MOST: Final = 128
_GIVE_WAY_S: Final = 0.1


class StillReadingError(Exception):
    """A reading did not come in time. It goes on in the background."""


@dataclass(slots=True)
class _Reading:
    renewal: Future[None] | None = None
    refusal: Exception | None = None
    last: tuple[Any, float] | None = None
    took_s: float = 0.0
    fresh_until: float = 0.0
    generation: int = -1


class Readings:
    """The latest readings by key. Times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: dict[Hashable, _Reading] = {}
        self.generation = 0
        """How many changes visitors have made."""
        self.under_way: dict[Hashable, object] = {}
        """What long readings have so far, by their keys."""
        self._why_away = ""
        self._no_hurry = threading.Event()
        self._no_hurry.set()
        self._awaited = 0
        self._awaited_changed = threading.Condition()
        self.queue_names: tuple[str, ...] | None = None
        """The queues at the last look: all of them, or enough to tell that they are many."""
        self.away_since: float | None = None

    @property
    def many_queues(self) -> bool:
        return len(self.queue_names or ()) >= MANY_QUEUES

    def expire(self) -> None:
        """Have everything read anew, because something was changed."""
        self.generation += 1

    def get(self, key: Hashable, read: Callable[[], T], wait_s: float | None = None) -> tuple[T, float]:
        """Return a value and when it was read. While the server is away, that is the last one known."""
        with self._lock:
            reading = self._kept[key] = self._kept.pop(key, _Reading())
            if len(self._kept) > _MOST:
                del self._kept[next(iter(self._kept))]
        generation = self.generation
        while renewal := self._renewal(reading, read):
            if self.away_since is not None:
                wait([renewal], _SLOW_S)
            if self.away_since is not None or (reading.took_s > _SLOW_S and self._is_recent(reading)):
                break
            if not wait([renewal], wait_s).done:
                raise StillReadingError
            # A renewal that began before the last change does not show it, so another must follow.
            if reading.generation >= generation or reading.refusal or self.away_since is not None:
                break
        return self._last(reading)

    def has(self, key: Hashable) -> bool:
        """Return whether there is a value, however old."""
        return self._kept.get(key, _Reading()).last is not None

    def answers(self, read: Callable[[], object], wait_s: float) -> bool:
        """Return whether the server answers a new reading in time."""
        reading = _Reading()
        if renewal := self._renewal(reading, read):
            wait([renewal], wait_s)
        return bool(reading.last or reading.refusal)

    @contextmanager
    def hurry(self) -> Generator[None]:
        """Have long readings pause meanwhile, because they compete with a page for the interpreter."""
        self._no_hurry.clear()
        try:
            yield
        finally:
            self._no_hurry.set()

    def giving_way(self, plan: Plan[T]) -> Plan[T]:
        """Once a plan has proved slow, pause between its round trips during a `hurry`."""
        slow_at = time.monotonic() + _SLOW_S / 2

        def after_a_pause(trip: RoundTrip) -> Plan[Any]:
            if time.monotonic() > slow_at:
                self._no_hurry.wait(_GIVE_WAY_S)
            return (yield trip)

        return each_trip_through(plan, after_a_pause)

    @contextmanager
    def awaited(self) -> Generator[None]:
        """Mark that a page waits for a reading."""
        with self._awaited_changed:
            self._awaited += 1
        try:
            yield
        finally:
            with self._awaited_changed:
                self._awaited -= 1
                self._awaited_changed.notify_all()

    def behind_pages(self, plan: Plan[T]) -> Plan[T]:
        """Pause between a search's round trips while a reading is `awaited`, which it would slow severalfold."""

        def after_a_pause(trip: RoundTrip) -> Plan[Any]:
            with self._awaited_changed:
                self._awaited_changed.wait_for(lambda: not self._awaited, _GIVE_WAY_S)
            return (yield trip)

        return each_trip_through(plan, after_a_pause)

    def kept(self, key: Hashable) -> tuple[Any, float, bool]:
        """Return the last value, when it was read and whether it is recent, without asking the server."""
        reading = self._kept.get(key, _Reading())
        recent = self._is_recent(reading)
        return *self._last(reading), recent

    def _last(self, reading: _Reading) -> tuple[Any, float]:
        if refusal := reading.refusal:
            raise refusal
        if reading.last is None:
            raise StillReadingError if self.away_since is None else ConnectError(self._why_away)
        return reading.last

    def _is_recent(self, reading: _Reading) -> bool:
        return reading.generation == self.generation and time.monotonic() < reading.fresh_until + _LONGEST_S

    def _renewal(self, reading: _Reading, read: Callable[[], object]) -> Future[None] | None:
        """Return the renewal under way, starting one if need be, or None if the reading is fresh."""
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
            self._why_away, self.away_since, reading.refusal = str(error), self.away_since or began, None
        except Exception as error:  # noqa: BLE001  (raised again in the pages that need this reading)
            reading.refusal, reading.took_s, self.away_since = error, 0.0, None
        else:
            now = time.monotonic()
            reading.last, reading.refusal, self.away_since = (value, now), None, None
            reading.took_s = time.thread_time() - worked_s
            rest = _REST_WITH_MANY if self.many_queues else _REST
            reading.fresh_until = now + min(max(_FRESH_S, reading.took_s * rest), _LONGEST_S)
            reading.generation = generation
        finally:
            renewal.set_result(None)


def in_background(work: Callable[[], object]) -> None:
    """Start work that does not keep the process from ending."""
    threading.Thread(target=work, name="echomq-dashboard", daemon=True).start()
