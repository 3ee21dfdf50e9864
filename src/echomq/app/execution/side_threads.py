"""Lets a task run blocking code, and a thread run async code.

Context variables set by that code are copied back to the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from typing import Any, Final, TypeVar

from echomq.app.execution.framework_scopes import call_with_connections
from echomq.runtime.thread_pool import ThreadPool

T = TypeVar("T")

MAX_THREADS: Final = 32
"""Threads for the plain hooks and dependencies of coroutine jobs."""

_STOPPED: Final = "a plain hook raised StopIteration"


class SideThreads:
    """Runs blocking functions in threads. Bound to the loop that first uses it."""

    def __init__(self, size: int = MAX_THREADS) -> None:
        self._size = size
        self._threads: ThreadPool | None = None

    async def run(self, function: Callable[[], T]) -> T:
        """Call `function` in a thread, and copy back the context variables it sets."""
        if self._threads is None:
            self._threads = ThreadPool(self._size, "echomq side")
        context = copy_context()
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._threads.run(_resolve_future, future, lambda: context.run(lambda: call_with_connections(function)))
        try:
            return await future
        finally:
            if future.done():
                copy_context_back(context)

    def close(self) -> None:
        if self._threads is not None:
            self._threads.close()
            self._threads = None


class ExecutorThreads(SideThreads):
    """A `SideThreads` that works on any loop, using that loop's default executor."""

    async def run(self, function: Callable[[], T]) -> T:
        context = copy_context()
        future = asyncio.get_running_loop().run_in_executor(
            None, lambda: context.run(_without_stop_iteration, function)
        )
        try:
            return await future
        finally:
            if future.done():
                copy_context_back(context)


def await_on_loop(loop: asyncio.AbstractEventLoop, work: Awaitable[T]) -> T:
    """Block until `loop` has awaited `work`, and copy back the context variables it sets."""
    value, context = asyncio.run_coroutine_threadsafe(_with_context(work), loop).result()
    copy_context_back(context)
    return value


async def _with_context(work: Awaitable[T]) -> tuple[T, Context]:
    return await work, copy_context()


def _without_stop_iteration(function: Callable[[], T]) -> T:
    try:
        return function()
    except StopIteration:
        raise RuntimeError(_STOPPED) from None


def _resolve_future(future: asyncio.Future[Any], value: object, error: BaseException | None) -> None:
    if future.done():
        return  # the caller has stopped waiting
    if error is None:
        future.set_result(value)
    elif isinstance(error, StopIteration):
        future.set_exception(RuntimeError(_STOPPED))
    else:
        future.set_exception(error)


def copy_context_back(context: Context) -> None:
    for variable, value in context.items():
        if variable.get(context) is not value:
            variable.set(value)
