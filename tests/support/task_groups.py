"""Real task groups whose tasks fail."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress

import anyio


async def _raise(error):
    raise error


async def raise_in_tasks(*errors):
    """Raise each error in a task of one `asyncio.TaskGroup`."""
    async with asyncio.TaskGroup() as tasks:
        for error in errors:
            tasks.create_task(_raise(error))


async def catch_a_group():
    """Let a task group fail, which cancels the current task for a moment, and go on."""
    with suppress(ExceptionGroup):
        await raise_in_tasks(KeyError("optional"))


@asynccontextmanager
async def asyncio_background(function):
    """Run `function` in a task group around the block, as a client does with its reader."""
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(function())
        yield
        task.cancel()


@asynccontextmanager
async def anyio_background(function):
    """Like `asyncio_background`, with a task group of anyio."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(function)
        yield
        tasks.cancel_scope.cancel()
