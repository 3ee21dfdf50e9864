"""Runs what integrations do now and then in each worker, but not in its job processes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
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
    threads, stopping = SideThreads(), asyncio.Event()

    async def repeat(function: Callable[[], Any], called: asyncio.Event) -> None:
        while not stopping.is_set():
            await (function() if is_async(function) else threads.run(function))
            called.set()
            with suppress(TimeoutError):
                await asyncio.wait_for(stopping.wait(), INTERVAL_S)

    called = [asyncio.Event() for _ in functions]
    tasks = [asyncio.ensure_future(each) for each in map(repeat, functions, called)]
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if burst else INTERVAL_S):
                for each in called:
                    await each.wait()
        yield
    finally:
        stopping.set()
        try:
            await asyncio.wait(tasks, timeout=CLEANUP_TIMEOUT_S)  # a shutdown hook may close what a call is using
        finally:
            for task in tasks:
                task.cancel()
            threads.close()
