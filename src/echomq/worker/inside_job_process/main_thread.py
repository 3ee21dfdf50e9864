"""Shares a job process's main thread between its event loop and its plain functions.

Only the main thread can set signal handlers, so as much of an app's code as possible runs there: plain functions, the
startup and shutdown hooks, and a coroutine that runs alone. While the main thread is not running the loop, a second
thread runs it, for async hooks and the lifespan's tasks. A plain function sees no event loop, and can start its own.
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

from echomq.worker.execution.side_threads import SideThreads
from echomq.worker.lifecycle.own_process import run_until

T = TypeVar("T")


class MainThread:
    """Moves `loop` between the thread that calls these methods and a second thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._lent: tuple[threading.Thread, asyncio.Future[None]] | None = None
        """The second thread, and the future that tells it to stop running the loop."""

    def lend_loop(self) -> None:
        """Run the loop in a second thread until the next call of `run`."""
        if self._lent is None:
            until: asyncio.Future[None] = self.loop.create_future()
            thread = threading.Thread(target=self._run_lent_loop, args=(until,), name="echomq loop", daemon=True)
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

    def _run_lent_loop(self, until: asyncio.Future[None]) -> None:
        while not until.done():
            with suppress(RuntimeError):  # a hook has stopped the loop
                run_until(self.loop, until)


class CallsInMainThread(SideThreads):
    """Lets tasks on the loop call plain functions in the main thread, while a second thread runs the loop.

    The jobs of a batch use this.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._calls = SimpleQueue[tuple[Future[Any], Callable[[], object]] | None]()

    def serve(self, work: Coroutine[Any, Any, T], around: Callable[[Callable[[], object]], object]) -> T:
        """Run `work` on the loop. Meanwhile, this thread calls `around(function)` for each function `work` submits."""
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
