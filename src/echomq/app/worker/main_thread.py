"""Shares a job process's main thread between its event loop and its plain functions.

Only the main thread can set signal handlers, so all of an app's code runs there that can: plain functions, the startup
and shutdown hooks, and a coroutine that runs alone. While the main thread is not running the loop, a second thread is,
for async hooks and the lifespan's tasks. A plain function sees no event loop, and can start its own.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeVar

from echomq.app.execution.side_threads import SideThreads
from echomq.app.worker.own_process import run_until

T = TypeVar("T")


class MainThread:
    """Moves `loop` between the thread that calls these methods and a second one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._lent: tuple[threading.Thread, asyncio.Future[None]] | None = None
        """The second thread, and the future until which it runs the loop."""

    def lend_loop(self) -> None:
        """Leave the loop to a second thread until the next `run`."""
        if self._lent is None:
            until: asyncio.Future[None] = self.loop.create_future()
            thread = threading.Thread(target=self._stand_in, args=(until,), name="echomq loop", daemon=True)
            thread.start()
            self._lent = thread, until

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run the loop in this thread until `work` is done."""
        if self._lent is not None:
            (thread, until), self._lent = self._lent, None
            self.loop.call_soon_threadsafe(until.set_result, None)
            thread.join()
        task: asyncio.Task[Any] = self.loop.create_task(work)
        run_until(self.loop, task)
        result: T = task.result()
        return result

    def _stand_in(self, until: asyncio.Future[None]) -> None:
        while not until.done():
            with suppress(RuntimeError):  # a hook has stopped the loop
                run_until(self.loop, until)


class CallsInMainThread(SideThreads):
    """Lets tasks on the lent loop have plain functions called in the main thread, as the jobs of a batch do."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._calls = SimpleQueue[tuple[Future[Any], Callable[[], object]] | None]()

    def serve(self, work: Coroutine[Any, Any, T], around: Callable[[Callable[[], object]], object]) -> T:
        """In the main thread, run `work` on the loop. Until it is done, make each call through `around`."""
        running = asyncio.run_coroutine_threadsafe(work, self.loop)
        running.add_done_callback(lambda _: self._calls.put(None))
        while (call := self._calls.get()) is not None:
            answer, function = call
            if answer.set_running_or_notify_cancel():
                answer.set_result(around(function))
        return running.result()

    def _start(self, context: Context, function: Callable[[], T]) -> asyncio.Future[T]:
        answer = Future[T]()
        self._calls.put((answer, partial(context.run, function)))
        return asyncio.wrap_future(answer)
