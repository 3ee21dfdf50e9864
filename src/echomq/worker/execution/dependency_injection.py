"""Resolves `Depends` parameters. Each factory runs at most once per job run, after its own dependencies.

Cleanups go on the caller's exit stack and run in reverse order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack
from contextvars import Context, copy_context
from functools import partial
from types import TracebackType
from typing import Any

from echomq.app.payload.depends import Dependency, FactoryKind
from echomq.worker.execution.side_threads import SideThreads, await_on_loop, copy_context_back, start_on_loop

Values = Mapping[Callable[..., object], object]
"""The values of worker-scoped dependencies, by factory."""
Created = dict[Callable[..., object], object]
Needs = Mapping[str, Dependency]
"""Dependencies by parameter name."""


async def resolve(
    needs: Needs,
    values: Values,
    stack: AsyncExitStack,
    side_threads: SideThreads | None,
    created: Created | None = None,
) -> dict[str, object]:
    """Return the dependencies by name. Blocking factories run in `side_threads`, or inline if that is None."""
    created = {} if created is None else created
    arguments: dict[str, object] = {}
    for need in _missing(needs, values, created, arguments):
        make = need.make
        if need.needs:
            make = partial(make, **await resolve(need.needs, values, stack, side_threads, created))
        match need.kind:
            case FactoryKind.ASYNC_MANAGER:
                created[need.factory] = await stack.enter_async_context(make())
            case FactoryKind.MANAGER if side_threads is not None:
                created[need.factory] = await _enter_in_thread(make(), stack, side_threads)
            case FactoryKind.MANAGER:
                created[need.factory] = stack.enter_context(make())
            case FactoryKind.COROUTINE:
                created[need.factory] = await make()
            case FactoryKind.VALUE:
                created[need.factory] = make() if side_threads is None else await side_threads.run(make)
    return arguments


def resolve_in_thread(
    needs: Needs,
    values: Values,
    stack: ExitStack,
    loop: asyncio.AbstractEventLoop,
    created: Created | None = None,
) -> dict[str, object]:
    """Like `resolve`, but called from a job's thread. Coroutines run on `loop`."""
    created = {} if created is None else created
    arguments: dict[str, object] = {}
    for need in _missing(needs, values, created, arguments):
        make = need.make
        if need.needs:
            make = partial(make, **resolve_in_thread(need.needs, values, stack, loop, created))
        match need.kind:
            case FactoryKind.ASYNC_MANAGER:
                created[need.factory] = stack.enter_context(LoopManager(make(), loop))
            case FactoryKind.MANAGER:
                created[need.factory] = stack.enter_context(make())
            case FactoryKind.COROUTINE:
                created[need.factory] = await_on_loop(loop, make())
            case FactoryKind.VALUE:
                created[need.factory] = make()
    return arguments


def _missing(needs: Needs, values: Values, created: Created, arguments: dict[str, object]) -> Iterator[Dependency]:
    """Put each dependency's value into `arguments`.

    A dependency that has no value yet is yielded first, so that the caller can build it and add it to `created`.
    """
    for name, need in needs.items():
        known = values if need.scope == "worker" else created
        if need.factory not in known:
            yield need
            known = created
        arguments[name] = known[need.factory]


async def _enter_in_thread(manager: Any, stack: AsyncExitStack, side_threads: SideThreads) -> object:
    """Let a task use a blocking context manager, by entering and leaving it in a thread."""
    # The task may be cancelled while the thread is still entering the manager. This future decides who then exits the
    # manager: the thread or the exit stack.
    handover = Future[None]()

    def enter() -> object:
        value = manager.__enter__()
        if not handover.set_running_or_notify_cancel():
            manager.__exit__(asyncio.CancelledError, asyncio.CancelledError(), None)
        return value

    async def leave(*exception: object) -> bool:
        return bool(await side_threads.run(partial(manager.__exit__, *exception)))

    try:
        return await side_threads.run(enter)
    finally:
        if not handover.cancel():
            stack.push_async_exit(leave)


class LoopManager:
    """Lets a thread use an async context manager. A single task on the loop enters and leaves it.

    Context variables that the manager sets on entry are copied to the thread.
    """

    def __init__(self, manager: AbstractAsyncContextManager[object], loop: asyncio.AbstractEventLoop) -> None:
        self._manager = manager
        self._loop = loop
        self._entered: Future[tuple[object, Context]] = Future()
        self._leave: asyncio.Future[BaseException | None] = loop.create_future()

    def __enter__(self) -> object:
        self._running = start_on_loop(self._loop, self._keep_open())
        self._running.add_done_callback(self._ended)
        value, context = self._entered.result()
        copy_context_back(context)
        return value

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        self._loop.call_soon_threadsafe(self._request_exit, error)
        self._running.result()
        return error is not None

    async def _keep_open(self) -> None:
        async with self._manager as value:
            self._entered.set_result((value, copy_context()))
            if (error := await self._leave) is not None:
                raise error

    def _ended(self, running: Future[None]) -> None:
        if not self._entered.done():
            if running.cancelled():
                self._entered.cancel()
            else:
                self._entered.set_exception(
                    running.exception() or RuntimeError("the dependency was closed before it had been opened")
                )

    def _request_exit(self, error: BaseException | None) -> None:
        if not self._leave.done():
            self._leave.set_result(error)
