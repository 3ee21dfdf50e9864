"""Runs what integrations do now and then in each worker, but not in its job processes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from echomq.app.execution.lifespan import CLEANUP_TIMEOUT_S
from echomq.app.execution.side_threads import SideThreads
from echomq.identity.callables import is_async

INTERVAL_S = 5.0


@asynccontextmanager
async def running(functions: Sequence[Callable[[], Any]], *, burst: bool) -> AsyncGenerator[None]:
    """Call each function on entry and then every few seconds, a plain one in a thread. None of them may raise.

    Entering waits for the first calls. Except in a burst it waits for one interval at most, so that a function which
    hangs keeps no job from running.
    """
    if not functions:
        yield
        return
    threads = SideThreads()

    async def call(function: Callable[[], Any]) -> None:
        await (function() if is_async(function) else threads.run(function))

    async def repeat(function: Callable[[], Any], first: asyncio.Task[None]) -> None:
        await first
        while True:
            await asyncio.sleep(INTERVAL_S)  # until the next call is due
            await call(function)

    firsts = [asyncio.ensure_future(call(function)) for function in functions]
    tasks = [*firsts, *map(asyncio.ensure_future, map(repeat, functions, firsts))]
    try:
        await asyncio.wait(firsts, timeout=None if burst else INTERVAL_S)
        yield
    finally:
        for task in tasks:
            task.cancel()
        threads.close()
        await asyncio.wait(tasks, timeout=CLEANUP_TIMEOUT_S)
