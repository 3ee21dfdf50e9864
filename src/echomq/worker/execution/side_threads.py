"""Lets a task run blocking code, and a thread run async code.

Context variables set by that code are copied back to the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, TypeVar

from echomq.runtime.thread_pool import ThreadPool
from echomq.worker.execution.django_connections import call_with_connections
from echomq.worker.execution.django_run_connections import current_run

T = TypeVar("T")

MAX_THREADS: Final = 32
"""The most threads for the plain hooks and dependencies of coroutine jobs."""


class SideThreads:
    """Runs blocking functions in threads. Bound to the loop that first uses it.

    A job process passes `loop` explicitly, because it prepares its jobs outside the loop's thread.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop | None = None, *, most: int = MAX_THREADS, name: str = "echomq side"
    ) -> None:
        self._loop = loop
        self._max_threads = most
        self._name = name
        self._threads: ThreadPool | None = None

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop or asyncio.get_running_loop()

    def bind(self) -> None:
        """Remember the running loop, so that jobs can be prepared in other threads."""
        self._loop = asyncio.get_running_loop()

    async def run(self, function: Callable[[], T]) -> T:
        """Call `function` in a thread, and copy back the context variables it sets."""
        context = copy_context()
        future = self._start(context, partial(_without_stop_iteration, function))
        try:
            return await future
        finally:
            if future.done():
                copy_context_back(context)

    def _start(self, context: Context, function: Callable[[], T]) -> asyncio.Future[T]:
        if self._threads is None:
            self._threads = ThreadPool(self._max_threads, self._name)
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._threads.run(_resolve_future, future, lambda: context.run(call_with_connections, function))
        return future

    def close(self) -> None:
        if self._threads is not None:
            self._threads.close()
            self._threads = None


class ExecutorThreads(SideThreads):
    """A `SideThreads` that works on any loop, using that loop's default executor."""

    def _start(self, context: Context, function: Callable[[], T]) -> asyncio.Future[T]:
        if (run := current_run.get()) is not None:
            function = partial(run.call, function)
        return asyncio.get_running_loop().run_in_executor(None, context.run, function)


def await_on_loop(loop: asyncio.AbstractEventLoop, work: Awaitable[T]) -> T:
    """Block until `loop` has awaited `work`, and copy back the context variables it sets."""
    value, context = start_on_loop(loop, _with_context(work)).result()
    copy_context_back(context)
    return value


def start_on_loop(loop: asyncio.AbstractEventLoop, work: Awaitable[T]) -> Future[T]:
    """Like `asyncio.run_coroutine_threadsafe`, but every exception arrives unchanged, and none stops the loop."""
    future = Future[T]()

    async def run() -> None:
        try:
            future.set_result(await work)
        except BaseException as error:  # noqa: BLE001  (also SystemExit and CancelledError: the thread raises them)
            future.set_exception(error)

    # If the task is cancelled before it starts, `run` never resolves `future`, so the done callback cancels it.
    asyncio.run_coroutine_threadsafe(run(), loop).add_done_callback(lambda _: future.cancel())
    return future


async def _with_context(work: Awaitable[T]) -> tuple[T, Context]:
    return await work, copy_context()


def _without_stop_iteration(function: Callable[[], T]) -> T:
    try:
        return function()
    except StopIteration:
        raise RuntimeError("a plain hook raised StopIteration") from None


def _resolve_future(future: asyncio.Future[Any], value: object, error: BaseException | None) -> None:
    if future.done():
        return  # the caller has stopped waiting
    if error is None:
        future.set_result(value)
    else:
        future.set_exception(error)


def copy_context_back(context: Context) -> None:
    for variable, value in context.items():
        if variable.get(context) is not value:
            variable.set(value)
