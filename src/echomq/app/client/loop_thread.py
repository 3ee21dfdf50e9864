"""An event loop in a background thread, which runs coroutines for blocking callers."""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections.abc import Coroutine
from concurrent.futures import CancelledError, Future
from typing import Any, Final, TypeVar

from echomq._system import system
from echomq.helpers.forks import notice_fork, on_fork
from echomq.helpers.interruptions import uninterrupted
from echomq.identity.errors import EchoMQError
from echomq.protocol.errors import DisconnectedError
from echomq.wire import fork

T = TypeVar("T")

_JOIN_S: Final = 5.0


class _Loop:
    """The thread and its loop. Raises `DisconnectedError` if the process can't start either."""

    def __init__(self) -> None:
        self._ready = Future[None]()
        self._stopping: asyncio.Event
        self.loop: asyncio.AbstractEventLoop
        self._pid = os.getpid()
        # Use a daemon thread, so that it does not keep the program from exiting.
        self._thread = threading.Thread(target=self._main, name="echomq results", daemon=True)
        try:
            self._thread.start()
            self._ready.result()
        except (OSError, RuntimeError, MemoryError) as error:
            raise DisconnectedError(
                f"could not start the thread and event loop that a blocking call needs: {error!r}", sent=False
            ) from error

    @property
    def is_current_thread(self) -> bool:
        return threading.current_thread() is self._thread

    def _main(self) -> None:
        try:
            with asyncio.Runner() as runner:  # unlike `asyncio.run`, this leaves no coroutine behind if it has no loop
                runner.run(self._serve())
        except Exception as error:
            if not self._ready.done():
                self._ready.set_exception(error)
            # asyncio starts a thread to shut down the loop's executor, which fails at interpreter exit.
            elif threading.main_thread().is_alive():
                raise

    async def _serve(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._stopping = asyncio.Event()
        self._ready.set_result(None)
        await self._stopping.wait()

    def stop(self) -> None:
        """Stop the loop, cancelling its tasks."""
        if self._pid != os.getpid() or not self._thread.is_alive():
            return
        try:
            self.loop.call_soon_threadsafe(self._stopping.set)
        except RuntimeError:
            return  # the loop is already stopping
        if not self.is_current_thread:
            self._thread.join(_JOIN_S)


class LoopThread:
    """Runs coroutines for blocking callers. The loop starts on first use and runs until `close`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running: _Loop | None = None
        self._at_exit: weakref.finalize[[], LoopThread] | None = None
        on_fork(self, type(self).after_fork)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` and return its result. It is cancelled if the calling thread is interrupted.

        Very rarely, such an interruption leaves a lock of `threading` held, and later waits hang.

        Raises `DisconnectedError` if the loop can't start or is closed meanwhile, and `EchoMQError` if called on the
        loop itself, which would deadlock.
        """
        notice_fork()
        if self.is_current_thread:
            work.close()
            raise EchoMQError(
                "this blocking call would deadlock the event loop that it runs on: await its async version instead"
            )
        future = self._submit(work)
        try:
            return system.result_of(future)
        except CancelledError:
            raise _closed() from None
        except BaseException:
            future.cancel()
            raise

    @uninterrupted
    def _submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        try:
            return asyncio.run_coroutine_threadsafe(work, self._loop())
        except RuntimeError:
            work.close()
            raise _closed() from None
        except DisconnectedError:
            work.close()
            raise

    @property
    def is_current_thread(self) -> bool:
        """Whether the caller is on the loop's thread."""
        running = self._running
        return running is not None and running.is_current_thread

    def _loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._running is None:
                self._running = _Loop()
                self._at_exit = weakref.finalize(self, self._running.stop)
            return self._running.loop

    def close(self) -> None:
        """Stop the loop; waiting callers get `DisconnectedError`. The next use starts a new one."""
        with self._lock:
            running, self._running = self._running, None
            if self._at_exit is not None:
                self._at_exit.detach()
        if running is not None:
            running.stop()

    def after_fork(self) -> None:
        """Forget the thread, which exists only in the parent process."""
        fork.kept_from_finalizers.append(self._running)
        self._lock = threading.Lock()
        self._running = None


def _closed() -> DisconnectedError:
    return DisconnectedError("the EchoMQ app was closed while waiting for a result", sent=False)
