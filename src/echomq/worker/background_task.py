"""Runs one of a worker's endless coroutines for the duration of a block."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager


@asynccontextmanager
async def in_background(
    work: Callable[[], Coroutine[object, None, None]], *, wait_s: float | None = 0.5
) -> AsyncGenerator[None]:
    """Run `work()` as a task. On leaving the block, cancel the task and wait up to `wait_s` for it to finish."""
    task = asyncio.create_task(work())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task], timeout=wait_s)
