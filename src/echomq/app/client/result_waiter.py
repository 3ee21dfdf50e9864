"""Wait for jobs to end, with one subscription per queue and event loop.

A job's end is published on the queue's `results` channel. The job's status is read when such a message arrives. In case
a message is lost, the awaited jobs are also polled once a second, in batches of up to a thousand. With no waiters,
polling stops and the subscription is soon dropped.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, islice, repeat
from typing import Final

from echomq.app.client.no_worker_warning import NoWorkerWarning
from echomq.helpers.text import counted
from echomq.identity.errors import EchoMQError
from echomq.protocol.errors import ConnectError, DisconnectedError, OverloadedError, ServerError
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.verbs.results import MAX_IDS, JobStatus, ids_in, statuses
from echomq.wire import AsyncConnector
from echomq.wire.loop_lifetime import background_task
from echomq.wire.subscriptions import AsyncSubscription

log: Final = logging.getLogger("echomq")

POLL_S: Final = 1.0
"""The polling interval."""

LINGER_S: Final = 5.0
"""How long a subscription outlives its last waiter, so that consecutive waits can reuse it."""

_CHECK_ONCE_TIMEOUT_S: Final = 1.0
"""The timeout for reading a job's status once, after a wait that was shorter than the polling interval."""
_IDS_PER_CALL: Final = 250
_BYTES_PER_CALL: Final = 4 << 20
"""The most result bytes to read per call, so that large results delay neither the server nor the connection."""
_BUFFER: Final = 10_000
_PAUSES_S: Final = (0.02, 0.1, 0.5, 1.0)


class ResultWaiter:
    """Waits for results on one event loop, subscribing on `listener` and reading over `connector`."""

    def __init__(self, connector: AsyncConnector, listener: AsyncConnector) -> None:
        self._listener = listener
        self._connector = connector
        self._queues: dict[str, QueueWaiter] = {}

    async def wait(self, queue: str, job_id: str, timeout_s: float | None) -> JobStatus:
        """Return the job's final status, or its last known status after `timeout_s`.

        Errors of the first poll propagate. If the connection is lost later, the wait continues.
        """
        waiter = self._queues.get(queue)
        if waiter is None:
            waiter = self._queues[queue] = QueueWaiter(self._connector, self._listener, queue, self._on_stop)
        return await waiter.wait(job_id, timeout_s)

    def close(self) -> None:
        """Fail all waits with `DisconnectedError`."""
        for waiter in tuple(self._queues.values()):
            waiter.close()

    def _on_stop(self, waiter: QueueWaiter) -> None:
        if self._queues.get(waiter.queue) is waiter:
            del self._queues[waiter.queue]


class WaitedJob:
    """The futures waiting for one job, and its last known status."""

    __slots__ = ("futures", "status")

    def __init__(self) -> None:
        self.futures = set[asyncio.Future[JobStatus]]()
        self.status: JobStatus | None = None


class QueueWaiter:
    """Waits for the jobs of one queue. Calls `on_stop` when it has no waiters left and stops."""

    def __init__(
        self, connector: AsyncConnector, listener: AsyncConnector, queue: str, on_stop: Callable[[QueueWaiter], None]
    ) -> None:
        self.queue = queue
        self._listener = listener
        self._connector = connector
        self._on_stop = on_stop
        self._loop = asyncio.get_running_loop()
        self._waits: dict[str, WaitedJob] = {}
        self._due: dict[str, None] = {}
        """The ids of the jobs to poll now."""
        self._round: list[str] = []
        """Jobs that the current polling round has not reached yet."""
        self._wake = asyncio.Event()
        self._failures = 0
        """Consecutive failed polls."""
        self._retry_at = 0.0
        self._missed = (0, 0)
        self._endless_waits = 0
        self._no_worker = NoWorkerWarning(queue)
        self._reader: asyncio.Task[None] | None = None
        self._task = background_task(self._run(), name=f"echomq {queue} results")
        self._task.add_done_callback(self._on_task_done)

    async def wait(self, job_id: str, timeout_s: float | None) -> JobStatus:
        """See `ResultWaiter.wait`."""
        wait = self._waits.get(job_id)
        if wait is None:
            wait = self._waits[job_id] = WaitedJob()
        self._due[job_id] = None
        self._wake.set()
        future: asyncio.Future[JobStatus] = self._loop.create_future()
        wait.futures.add(future)
        self._endless_waits += timeout_s is None
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            if future.done() and not future.cancelled():
                return future.result()  # the status arrived at the same time as the timeout
            return wait.status or await self._check_once(job_id, timeout_s)
        finally:
            self._endless_waits -= timeout_s is None
            wait.futures.discard(future)
            if not wait.futures and self._waits.get(job_id) is wait:
                del self._waits[job_id]
                self._due.pop(job_id, None)

    async def _check_once(self, job_id: str, timeout_s: float | None) -> JobStatus:
        """Read the status of a job whose wait timed out before the first poll."""
        with suppress(EchoMQError, TimeoutError):
            if timeout_s is not None and timeout_s < POLL_S:
                async with asyncio.timeout(_CHECK_ONCE_TIMEOUT_S):
                    return (await self._connector.run(statuses(self.queue, (job_id,))))[0]
        return JobStatus(State.UNKNOWN)

    def close(self) -> None:
        self._fail(
            tuple(self._waits), DisconnectedError("the connection was closed while waiting for a result", sent=False)
        )
        self._task.cancel()

    # Methods that run in the background task

    async def _run(self) -> None:
        messages = await self._subscribe()
        if messages is not None:
            self._reader = background_task(self._read(messages), name=f"echomq {self.queue} ended jobs")
        poll_at = self._loop.time() + POLL_S
        while True:
            now = self._loop.time()
            if now >= poll_at:
                poll_at = now + POLL_S
                self._mark_for_polling(messages)
                await self._warn_if_no_worker()
            if self._due and now >= self._retry_at:
                await self._poll()
            elif self._waits:
                await self._sleep(min(poll_at, self._retry_at) if self._due else poll_at)
            else:
                await self._sleep(now + LINGER_S)
                if not self._waits:
                    break
        self._on_stop(self)
        if messages is not None:
            self._stop_reading()
            await messages.__aexit__(None, None, None)

    async def _subscribe(self) -> AsyncSubscription | None:
        """Subscribe to the results channel. Return None if the server refuses, leaving only polling."""
        messages = self._listener.subscribe(keys(self.queue).results, buffer=_BUFFER)
        for pause_s in chain(_PAUSES_S, repeat(POLL_S)):
            try:
                # Open the connection with a PING first. Otherwise the subscription would be sent twice, because a
                # connector sends its subscriptions whenever it connects.
                if self._listener.wire is None:
                    await self._listener.execute("PING")
                return await messages.__aenter__()
            except (ServerError, ConnectError) as error:
                self._warn_polling_only(error)
                return None
            except DisconnectedError:
                if not self._waits:
                    raise
                await asyncio.sleep(pause_s)  # give the server time to come back
        return None

    async def _read(self, messages: AsyncSubscription) -> None:
        """Mark each awaited job for polling when a message announces that it has ended."""
        waits, due = self._waits, self._due
        try:
            while (message := await messages.get()) is not None:
                for job_id in ids_in(message.data):
                    if job_id in waits:
                        due[job_id] = None
                if due:
                    self._wake.set()
        except EchoMQError as error:
            self._warn_polling_only(error)
        else:
            self.close()  # the subscription has ended because its connector was closed

    async def _warn_if_no_worker(self) -> None:
        if self._endless_waits:
            with suppress(EchoMQError):
                await self._connector.run(self._no_worker.check())

    def _warn_polling_only(self, error: EchoMQError) -> None:
        log.warning(
            "queue %s: could not subscribe to results, so they may arrive up to a second late: %s", self.queue, error
        )

    def _mark_for_polling(self, messages: AsyncSubscription | None) -> None:
        """Mark the next batch of jobs for polling, or all of them if messages may have been lost."""
        missed = (0, 0) if messages is None else (messages.dropped, messages.restored)
        if missed != self._missed:
            self._missed = missed
            self._due.update(dict.fromkeys(self._waits))
            return
        if not self._round:
            self._round = list(self._waits)
        self._due.update(dict.fromkeys(job_id for job_id in self._round[-MAX_IDS:] if job_id in self._waits))
        del self._round[-MAX_IDS:]

    async def _poll(self) -> None:
        ids = list(islice(self._due, _IDS_PER_CALL))
        for job_id in ids:
            del self._due[job_id]
        try:
            found = await self._connector.run(statuses(self.queue, ids, max_bytes=_BYTES_PER_CALL))
        except EchoMQError as error:
            transient = isinstance(error, ServerError) and error.passes
            if transient or isinstance(error, DisconnectedError | OverloadedError):
                self._retry_poll(ids, error)
            else:  # waiting does not mend it, as with a certificate that is no longer trusted
                self._fail(ids, error)
            return
        self._failures = 0
        self._due.update(dict.fromkeys(job_id for job_id in ids[len(found) :] if job_id in self._waits))
        for job_id, status in zip(ids, found, strict=False):
            wait = self._waits.get(job_id)
            if wait is None:
                continue
            wait.status = status
            if status.is_final:
                del self._waits[job_id]
                for future in wait.futures:
                    if not future.done():
                        future.set_result(status)

    def _retry_poll(self, ids: list[str], error: EchoMQError) -> None:
        log.debug("queue %s: could not poll %s: %s", self.queue, counted(len(ids), "awaited job"), error)
        self._due.update(dict.fromkeys(job_id for job_id in ids if job_id in self._waits))
        self._retry_at = self._loop.time() + _PAUSES_S[min(self._failures, len(_PAUSES_S) - 1)]
        self._failures += 1

    async def _sleep(self, until: float) -> None:
        """Sleep until woken, or until the loop time `until`."""
        self._wake.clear()
        timer = self._loop.call_at(until, self._wake.set)
        try:
            await self._wake.wait()
        finally:
            timer.cancel()

    def _fail(self, ids: Iterable[str], error: BaseException) -> None:
        for job_id in ids:
            wait = self._waits.pop(job_id, None)
            self._due.pop(job_id, None)
            for future in () if wait is None else wait.futures:
                if not future.done():
                    future.set_exception(error)

    def _stop_reading(self) -> None:
        if self._reader is not None:
            self._reader.cancel()

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._on_stop(self)
        self._stop_reading()
        if task.cancelled():
            for wait in self._waits.values():
                for future in wait.futures:
                    future.cancel()
        elif (error := task.exception()) is not None:
            self._fail(tuple(self._waits), error)
