"""Ties background work to the life of an event loop, which its program may close or drop without any cleanup."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any, Final, TypeVar

T = TypeVar("T")

_DAY_S: Final = 86_400.0


def background_task(
    work: Coroutine[Any, Any, T], *, name: str | None = None, loop: asyncio.AbstractEventLoop | None = None
) -> asyncio.Task[T]:
    """Start a task that may outlast its caller. If its loop ends without cancelling it, asyncio logs no error."""
    task = (loop or asyncio.get_running_loop()).create_task(work, name=name)
    with suppress(AttributeError):  # the flag is private; without it, only the error in the log comes back
        task._log_destroy_pending = False  # type: ignore[attr-defined]  # noqa: SLF001
    return task


def plain_task(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task without the loop's task factory or a tracer's wrapper, for the steps of a stop.

    A stop must work even if a job has installed a factory that raises. And if a wrapped task is cancelled before it has
    started, Python warns that its coroutine was never awaited.
    """
    return asyncio.Task(work, loop=asyncio.get_running_loop())


class KeptByLoop:
    """Lets the running loop keep `value` alive, through a timer, until `release` or the end of the loop."""

    def __init__(self, value: object) -> None:
        self._renew(value)

    def _renew(self, value: object) -> None:
        self._timer = asyncio.get_running_loop().call_later(_DAY_S, self._renew, value, context=Context())

    def release(self) -> None:
        self._timer.cancel()
