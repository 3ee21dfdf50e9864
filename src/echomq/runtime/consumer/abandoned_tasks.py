"""Tracks coroutines that keep running after a timeout or cancellation, while their jobs are settled anyway."""

from __future__ import annotations

import asyncio
from typing import Final

UNWIND_S: Final = 1.0
"""How long a coroutine may take to end once it is cancelled."""

_tasks: Final[set[asyncio.Task[None]]] = set()
_kept: Final[set[asyncio.Task[None]]] = set()


def keep_alive(task: asyncio.Task[None]) -> None:
    """Keep a reference to a task that may outlive its job and consumer, since the loop holds only a weak reference."""
    _kept.add(task)
    task.add_done_callback(_kept.discard)


def add(task: asyncio.Task[None]) -> None:
    """Remember an abandoned task until it ends."""
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)


def still_running(loop: asyncio.AbstractEventLoop) -> list[asyncio.Task[None]]:
    """Return the abandoned tasks of `loop`."""
    return [task for task in tuple(_tasks) if task.get_loop() is loop and not task.done()]


async def cancel_again() -> None:
    """Cancel the running loop's abandoned tasks once more, and wait briefly for them."""
    if tasks := still_running(asyncio.get_running_loop()):
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=UNWIND_S)
