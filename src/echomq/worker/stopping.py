"""How a worker stops: it stops claiming, gives its jobs the grace period, and hands back the unfinished jobs.

For what happens to its process afterwards, see `lifecycle/process_owner.py`.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Final

from echomq.runtime.consumer.consumer import Consumer
from echomq.runtime.consumer.stop_notice import StopNotice
from echomq.wire.connectors.async_connection import ignore_outcome
from echomq.wire.loop_lifetime import plain_task
from echomq.worker.execution.host import Host

_FOREVER_MS: Final = 10 * 365 * 86_400_000
_THREAD_START_MS: Final = 100
"""How long a thread that has just been started may take to call `Worker.run`."""
_OVERDUE_S: Final = 15.0
"""How long the consumers may take to stop after the grace period. Even with a frozen server, they need less."""
_TICK_S: Final = 0.1


class Stopping:
    """Receives a worker's stop requests, and stops its consumers.

    `hurry` is called, in any thread, when the worker is to stop at once and has no active jobs.
    """

    def __init__(self, grace_ms: int, hurry: Callable[[], None]) -> None:
        self.grace_ms = grace_ms
        self._hurry = hurry
        self.requested = asyncio.Event()
        self.at_once = asyncio.Event()
        self.begun = asyncio.Event()
        """Set when a stop is requested, or when the worker fails."""
        self.has_failed = False
        """Whether the worker is stopping because its lifespan is lost or it is broken."""
        self.was_ever_requested = False
        """Whether a stop was ever requested. Unlike `requested`, this is set even while the loop is blocked."""
        self.may_exit = True
        """True while no consumer is claiming or has active jobs."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_starting = False
        """True from the call of `Worker.run` until the worker serves on its new loop."""
        self._was_told_early = False
        self._notice: StopNotice | None = None
        self._consumers: Sequence[Consumer] = ()
        self._host: Host
        self._stop_tasks: list[asyncio.Task[None]] = []
        self._grace_ends_at = math.inf

    @property
    def takes_requests(self) -> bool:
        """Whether the worker has started serving."""
        return self._loop is not None

    # Methods that the worker calls while it starts

    @contextmanager
    def keeping_early_requests(self) -> Generator[None]:
        """Keep a stop request that comes before the worker's loop exists, so that `reset` can act on it."""
        self._was_told_early = False
        self._is_starting = True
        try:
            yield
        finally:
            self._is_starting = False

    def reset(self) -> None:
        """Start accepting stop requests, for a worker that serves on the running loop."""
        self.requested, self.at_once = asyncio.Event(), asyncio.Event()
        self.begun, self.has_failed, self.may_exit = asyncio.Event(), False, True
        self._loop = asyncio.get_running_loop()
        if self._is_starting and self._was_told_early:
            self._stop_on_loop()
        self._is_starting = False

    def using(self, notice: StopNotice) -> closing[StopNotice]:
        """Return a context manager within which stop requests are reported to the server through `notice`."""
        self._notice = notice
        return closing(notice)

    def manage(self, consumers: Sequence[Consumer], host: Host) -> None:
        """Register the consumers to stop on request. Call it just before they start."""
        self._consumers, self._host, self.may_exit = consumers, host, False
        self._grace_ends_at = math.inf

    # Stop requests, which may come from any thread

    def stop(self) -> None:
        """See `Worker.stop`."""
        self._wait_for_new_thread()
        # `reset` sets the loop and then reads this flag. With the opposite order here, one of the two sees the other.
        self._was_told_early = True
        self._stop_on_loop()

    def _wait_for_new_thread(self) -> None:
        """If the worker is not running, give another thread a moment to call `Worker.run`.

        `Thread.start` may return before the thread has called its target, especially on a busy machine. This polls,
        because waiting for an event could deadlock in a signal handler.
        """
        for _ in range(_THREAD_START_MS):
            is_running = self._is_starting or (self._loop is not None and self._loop.is_running())
            if is_running or threading.active_count() == 1:
                return
            time.sleep(0.001)

    def _stop_on_loop(self) -> None:
        if self._loop is None:
            return
        if asyncio._get_running_loop() is self._loop:  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  (its public twin raises)
            self._request(at_once=self.requested.is_set())
            self.note_request()
        else:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._stop_on_loop)
                self.note_request()

    def stop_soon(self, *, at_once: bool) -> bool:
        """See `Worker.stop_soon`."""
        if self._loop is None:
            return False
        try:
            self._loop.call_soon_threadsafe(self._request, at_once)
        except RuntimeError:  # the loop is closed
            return False
        self.note_request()
        if at_once and self.may_exit:
            self._hurry()  # a hook may be blocking the loop
        return True

    def note_request(self) -> None:
        """Record a stop request, and tell the server that the worker is stopping.

        If the process is then killed, the server doesn't blame the jobs that were active.
        """
        self.was_ever_requested = True
        if self._notice is not None:
            self._notice.start()

    def limit_grace(self, grace_s: float) -> None:
        """Shorten the grace period. Call it before requesting a stop."""
        self.grace_ms = int(min(self.grace_ms, grace_s * 1_000))

    # Methods that run on the worker's event loop

    def fail(self) -> None:
        """Stop because the lifespan is lost. This is no request, so a first signal still leaves the grace period.

        A worker that was already told to stop doesn't fail, since the services that it uses may be stopping with it.
        """
        self.has_failed |= not self.requested.is_set()
        self._begin()

    def break_down(self) -> None:
        """Stop because the worker is broken. Unlike with `fail`, that is a failure even after a stop request."""
        self.has_failed = True
        self._begin()

    def _begin(self) -> None:
        if not self.begun.is_set() and not self.may_exit:
            with suppress(Exception):  # the stop must begin anyway; `shut_down` tries again, and raises
                self.stop_claiming()
        self.begun.set()

    def _request(self, at_once: bool) -> None:
        self._begin()
        self.requested.set()
        if at_once:
            self.at_once.set()
            if self.may_exit:
                self._hurry()

    def stop_claiming(self) -> None:
        """Stop the consumers from claiming now. `shut_down` starts the grace period several loop iterations later."""
        for consumer in self._consumers:
            consumer.internal_begin_stop(_FOREVER_MS)
        self._stop_tasks = self._stop_consumers(_FOREVER_MS)

    async def shut_down(self, *, is_worn: bool) -> None:
        """Stop the consumers and the job processes.

        A worker at a recycling limit (`is_worn`) waits for its jobs indefinitely, until it fails or is told to stop.
        If a consumer raises or is overdue, this abandons the remaining jobs, and raises.
        """
        # Pass a grace period of at least 1 ms. The consumers may already be stopping, and a second `stop` with a grace
        # of 0 would give cancelled jobs no time to clean up.
        grace_ms = _FOREVER_MS if is_worn and not self.begun.is_set() else max(self.grace_ms, 1)
        shortening = plain_task(self._shorten_grace(is_worn=is_worn))
        try:
            await self._wait_for_consumers(self._stop_consumers(grace_ms))
            self.may_exit = True
            if self.at_once.is_set():
                self._hurry()
        except Exception:
            for consumer in self._consumers:
                consumer.internal_abandon()
            raise
        finally:
            shortening.cancel()
            if self._host.pool is not None:
                await self._host.pool.close(self.at_once)

    async def _wait_for_consumers(self, stop_tasks: list[asyncio.Task[None]]) -> None:
        # Count ticks instead of reading the clock, to leave out any time for which a job blocks the event loop.
        overdue_s = 0.0
        while not all(task.done() for task in stop_tasks):
            if overdue_s > _OVERDUE_S:
                raise TimeoutError(f"a consumer had not stopped {_OVERDUE_S:g} s after the grace period")
            await asyncio.wait(stop_tasks, timeout=_TICK_S)
            if asyncio.get_running_loop().time() > self._grace_ends_at:
                overdue_s += _TICK_S
        for task in stop_tasks:
            if (error := task.exception()) is not None:
                raise error if isinstance(error, Exception) else RuntimeError(f"a consumer ended with {error!r}")

    async def _shorten_grace(self, *, is_worn: bool) -> None:
        if is_worn:
            await self.begun.wait()
            self._stop_tasks = self._stop_consumers(self.grace_ms)
        await self.at_once.wait()
        if self._host.pool is not None:
            # Kill the job processes before their jobs are handed back, so that no job overlaps with its next run.
            await self._host.pool.kill_and_wait()
        await asyncio.gather(*self._stop_consumers(0), return_exceptions=True)

    def _stop_consumers(self, grace_ms: int) -> list[asyncio.Task[None]]:
        self._host.batches.hurry()
        if self._host.pool is not None:
            self._host.pool.begin_stop()
        stop_tasks = [plain_task(self._stop_consumer(consumer, grace_ms)) for consumer in self._consumers]
        for task in stop_tasks:
            task.add_done_callback(ignore_outcome)  # every stop of a consumer that has failed raises the same error
        return stop_tasks

    async def _stop_consumer(self, consumer: Consumer, grace_ms: int) -> None:
        # Read the clock when the consumer does, because a job may block the event loop before this task starts.
        self._grace_ends_at = min(self._grace_ends_at, asyncio.get_running_loop().time() + grace_ms / 1_000)
        await consumer.stop(grace_ms)
