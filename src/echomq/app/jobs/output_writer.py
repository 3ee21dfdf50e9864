"""Copies a run's items to the server, where one script stores them and pushes them to subscribed listeners.

A `yield` never waits for the server. At most one call is in flight, and the next call sends all items yielded in the
meantime.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final
from weakref import WeakSet

from echomq.app.jobs.job_context import JobContext
from echomq.helpers.once import Once
from echomq.protocol.call import Call
from echomq.protocol.errors import EchoMQError, StaleTokenError
from echomq.protocol.verbs import output
from echomq.wire import AsyncConnector

_log: Final = logging.getLogger("echomq.worker")

_KEEP_MS: Final = 3_600_000
"""How long items are kept after the last write: the end of their run, or the last `yield` of a killed process."""
_KEEP_BESIDE_RESULT_MS: Final = 10_000
_PAUSE_PER_WRITER_S: Final = 0.002
_LONGEST_PAUSE_S: Final = 0.1
"""The longest pause between writes.

While no listener is subscribed, the writer pauses to collect more items per write, because a call to the server costs
several times as much as one more item in the call.
"""
_RETRY_S: Final = 0.5
_LAST_WRITE_S: Final = 5.0

_writers: Final[WeakSet[OutputWriter]] = WeakSet()


class OutputWriter:
    """Writes a run's items to the server. Between `start` and `finish`, append to `items` and call `wake`.

    It uses callbacks rather than a task, so that an item is sent during its `yield` instead of after all other ready
    jobs have run.
    """

    def __init__(self, job: JobContext) -> None:
        self.items: list[bytes] = []
        self._job = job
        self._mq, self._claimed = job.internal_mq, job.internal_claimed
        self._began = time.monotonic()
        self._keep_ms = _KEEP_MS
        self._written = output.Written(stored=0, was_pushed=False)
        self._connector: AsyncConnector | None = None
        self._reply: asyncio.Future[output.Written] | None = None
        self._pause: asyncio.TimerHandle | None = None
        self._stopped = asyncio.Event()
        self._run_has_ended = False
        self._is_wake_scheduled = False
        self._warning = Once()

    async def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        _writers.add(self)
        if self._mq.backend.eager is not None:
            self._stop()

    def wake(self) -> None:
        """Write the new items now, or else after the current call or pause."""
        if self._reply is not None or self._pause is not None or self._stopped.is_set():
            return
        self._is_wake_scheduled = False
        count = len(self.items)
        if self._written.stored < count or self._run_has_ended:
            self._reply = self._send(self._next_put())
            self._reply.add_done_callback(partial(self._on_reply, count=count, is_last=self._run_has_ended))

    def wake_from_thread(self) -> None:
        if not self._is_wake_scheduled:
            self._is_wake_scheduled = True
            with suppress(RuntimeError):  # the app was closed, and its loop with it
                self._loop.call_soon_threadsafe(self.wake)

    async def finish(self, *, has_result: bool) -> None:
        """When the run ends, wait briefly for its last items to be written.

        If the job dies, it has no result, and listeners can get only the items that were written. The wait is limited
        so that it cannot make the job time out.
        """
        if has_result:
            self._keep_ms = _KEEP_BESIDE_RESULT_MS
        self._run_has_ended = True
        wait_s = _LAST_WRITE_S
        if (deadline := self._job.deadline) is not None:
            wait_s = min(wait_s, (deadline - datetime.now(UTC)).total_seconds() / 2)
        timer = asyncio.get_running_loop().call_later(wait_s, self._stop)
        try:
            self._end_pause()
            await self._stopped.wait()
        finally:
            timer.cancel()
            self._stop()

    def _next_put(self) -> Call[output.Written]:
        return output.put(
            self._job.queue,
            self._claimed,
            self.items,
            self._written.stored,
            keep_ms=self._keep_ms,
            database=self._mq.backend.connections.server.database,
            run_has_ended=self._run_has_ended,
            worker=self._job.worker or "",
            age_ms=round((time.monotonic() - self._began) * 1_000),
        )

    def _send(self, put: Call[output.Written]) -> asyncio.Future[output.Written]:
        if self._connector is not None:
            with suppress(EchoMQError):  # the connector is closed or overloaded
                reply = self._connector.submit(put)
                if self._written.was_pushed:
                    self._connector.flush()
                return reply
        return asyncio.create_task(self._connect_and_send(put), name=f"echomq {self._job.id} items")

    async def _connect_and_send(self, put: Call[output.Written]) -> output.Written:
        self._connector = await self._mq.aconnection()
        return await self._connector.run(put)

    def _on_reply(self, reply: asyncio.Future[output.Written], *, count: int, is_last: bool) -> None:
        """Handle the reply to a write that was sent when the run had `count` items."""
        self._reply = None
        try:
            self._written = reply.result()
        except StaleTokenError, asyncio.CancelledError:  # the lease is lost, or the loop is shutting down
            self._stop()
        except EchoMQError as error:
            if is_last:
                self._stop()
            else:
                self._warn_once(error)
                self._begin_pause(_RETRY_S)
        else:
            is_behind = self._written.stored < count
            if is_last and not is_behind:
                self._stop()
            elif not (is_behind or self._written.was_pushed):
                self._begin_pause(min(len(_writers) * _PAUSE_PER_WRITER_S, _LONGEST_PAUSE_S))
        self.wake()

    def _begin_pause(self, seconds: float) -> None:
        if not self._run_has_ended:
            self._pause = self._loop.call_later(seconds, self._end_pause)

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        self.wake()

    def _stop(self) -> None:
        _writers.discard(self)
        self._stopped.set()
        if self._reply is not None:
            self._reply.cancel()

    def _warn_once(self, error: EchoMQError) -> None:
        if self._warning.is_first():
            _log.warning(
                "job %s (%s) continues, but its listeners will get no items until the server accepts writes again: %s",
                self._job.id,
                self._job.name,
                error,
            )
