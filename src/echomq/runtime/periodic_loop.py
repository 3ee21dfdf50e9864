"""The base class of the periodic loops: start, stop, one iteration (a "beat") and backoff after failures."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Final, Self, TypeVar

from echomq.helpers.text import counted
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.backoff import Exponential, delay_ms
from echomq.protocol.call import Call
from echomq.protocol.keys import check_queue
from echomq.protocol.validation import integer
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.error_text import LINE, failure_text, one_line
from echomq.wire import AsyncConnector
from echomq.wire.outage import is_outage

T = TypeVar("T")

log: Final = logging.getLogger("echomq.runtime")

BEAT_MS: Final = 1_000
DEGRADED_CAP_MS: Final = 30_000


def pauses_after_failures(beat_ms: int) -> Exponential:
    """Return the backoff policy for consecutive failed beats."""
    return Exponential(max(beat_ms, 1), max(DEGRADED_CAP_MS, beat_ms))


class Loop(ABC):
    """A periodic task for one queue, on the running event loop, with its own connector.

    When a beat fails, the loop logs it, fires `degraded`, backs off and continues. `stop` takes effect between beats.
    """

    def __init__(self, dial: ConnectionFactory, queue: str, role: str, *, beat_ms: int) -> None:
        if not isinstance(dial, ConnectionFactory):
            raise InvalidInputError(f"a periodic loop needs a ConnectionFactory for its server, not {dial!r}")
        self._connections = dial
        self._beat_ms = integer("beat_ms", beat_ms, least=1)
        self._queue = check_queue(queue)
        self._role = role
        self._backoff = pauses_after_failures(beat_ms)
        self._connector: AsyncConnector | None = None
        self._is_stopping = False
        self._nudge = asyncio.Event()
        """Ends the wait between two beats."""
        self._task: asyncio.Task[None] | None = None
        self.beats = EventCounter()
        """Counts successful beats."""
        self.degraded = EventCounter()
        """Counts failed beats."""

    @property
    def name(self) -> str:
        """The name used in logs and in the server's CLIENT LIST."""
        return f"{self._queue}:{self._role}"

    @abstractmethod
    async def beat(self) -> None:
        """Run one iteration. Connection and server errors propagate."""

    async def conn(self) -> AsyncConnector:
        """Return the loop's connector, opening it on first use."""
        if self._connector is None:
            self._connector = await self._connections.aconnect(self.name)
        return self._connector

    def submit(self, call: Call[T]) -> asyncio.Future[T]:
        """Queue a call for the connector's next round trip. The connector must be open."""
        assert self._connector is not None
        return self._connector.submit(call)

    async def start(self) -> None:
        """Start the loop. Raises if the server is unreachable now; later outages are retried."""
        if self._task is not None:
            raise InvalidInputError(f"{self.name} has already been started")
        await self.conn()
        self._task = asyncio.get_running_loop().create_task(self._run(), name=f"echomq {self.name}")

    async def stop(self) -> None:
        """Stop after the current beat and close the connector."""
        self._is_stopping = True
        self._nudge.set()
        if self._task is not None:
            await asyncio.shield(self._task)
        await self._finish()

    async def _finish(self) -> None:
        if self._connector is not None:
            connector, self._connector = self._connector, None
            await connector.close()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _run(self) -> None:
        failures = 0
        while not self._is_stopping:
            try:
                await self.beat()
            except Exception as error:  # noqa: BLE001  (it is logged, and a loop must survive)
                failures += 1
                pause_s = pause_after(self.name, error, failures, self._backoff) / 1_000
                self.degraded.fire()
            else:
                log_recovery(self.name, failures)
                failures = 0
                pause_s = self._pause_s()
                self.beats.fire()
            self._nudge.clear()
            if not self._is_stopping:
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._nudge.wait()

    def _pause_s(self) -> float:
        """Return how long to wait after a successful beat."""
        return self._beat_ms / 1_000


def pause_after(name: str, error: Exception, failures: int, backoff: Exponential) -> int:
    """Log a failed beat, and return the pause before the next one in milliseconds.

    In an outage the pause does not grow, so that work resumes as soon as the server is back. Instead, failures are
    logged less and less often.
    """
    outage = is_outage(error)
    pause_ms = delay_ms(backoff, 1 if outage else failures)
    if not outage or failures.bit_count() == 1:
        log_failed_beat(name, error, failures, pause_ms)
    return pause_ms


def log_failed_beat(name: str, error: Exception, failures: int, pause_ms: int) -> None:
    log.warning(
        "%s: degraded beat %d, next one in %d ms (the worker's periodic work failed, and will be retried): %s",
        name,
        failures,
        pause_ms,
        error_line(error),
    )


def log_recovery(name: str, failures: int) -> None:
    """Log that a beat has succeeded, if the beats before it have failed."""
    if failures:
        log.info("%s: the server is available again, after %s", name, counted(failures, "failed beat"))


def error_line(error: BaseException) -> str:
    """Format an error for the log: one line for an `EchoMQError`, with the traceback for anything else."""
    # Our own errors may be longer, because they end with the remedy.
    return one_line(error, 3 * LINE) if isinstance(error, EchoMQError) else failure_text(error, LINE)


class EventCounter:
    """Counts events, and lets tasks wait for a given count."""

    __slots__ = ("_waiting", "count")

    def __init__(self) -> None:
        self.count = 0
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []

    def fire(self) -> None:
        """Count one event. Call this on the waiters' event loop."""
        self.count += 1
        if self._waiting:
            waiting, self._waiting = self._waiting, []
            for count, future in waiting:
                if future.done():
                    continue
                if self.count >= count:
                    future.set_result(None)
                else:
                    self._waiting.append((count, future))

    async def reach(self, count: int) -> None:
        """Wait until the total reaches `count`."""
        if self.count < count:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append((count, future))
            await future

    async def next(self, times: int = 1) -> None:
        """Wait for `times` more events."""
        await self.reach(self.count + times)
