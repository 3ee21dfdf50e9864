"""Runs the periodic tasks of integrations in each worker, but not in its job processes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

from echomq.helpers.callables import is_async
from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S
from echomq.worker.execution.side_threads import SideThreads

INTERVAL_S = 5.0


@asynccontextmanager
async def running(functions: Sequence[Callable[[], Any]], *, burst: bool) -> AsyncGenerator[None]:
    """Call each function on entering the block, and then every few seconds. The functions must not raise.

    Plain functions run in threads. Entering the block waits for the first calls to finish. Unless the worker is in
    burst mode, that wait is limited to one interval, so that a function that hangs doesn't keep jobs from running.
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
    tasks = [asyncio.ensure_future(coroutine) for coroutine in map(repeat, functions, called, strict=False)]
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if burst else INTERVAL_S):
                for event in called:
                    await event.wait()
        yield
    finally:
        stopping.set()
        try:
            # Wait for running calls, because a shutdown hook may close resources that they use.
            await asyncio.wait(tasks, timeout=CLEANUP_TIMEOUT_S)
        finally:
            for task in tasks:
                task.cancel()
            threads.close()
