"""Runs a job's function inside its middleware hooks and dependencies.

Each middleware encloses the next: it enters `around`, calls `before`, later `after` or `error`, and leaves `around`.
Innermost are the dependencies and the function. If entering or leaving an `around` or a dependency fails, so does the
job. If an `around` or a dependency swallows the job's error, the job still fails. Once the worker has failed a run
for its timeout, each `around` and dependency that is still open gets an exception, so that it doesn't commit.

Once the middleware has seen a job's error, the variables in its traceback are dropped. Dependencies and hooks put the
error in reference cycles, so a large array would otherwise stay until a garbage collection.

Plain and async hooks can be mixed. A context variable that a hook sets still reaches the job, but can be reset only in
the thread or task that set it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack
from functools import partial
from traceback import clear_frames
from typing import Any, Final, TypeVar

from echomq.app.jobs.job_context import JobContext, afinish_steps, check_return
from echomq.app.jobs.middleware import Hook, Layer
from echomq.app.jobs.returned_values import afinished, finished
from echomq.helpers.callables import is_awaitable
from echomq.helpers.exception_groups import with_causes
from echomq.runtime import fork_guard
from echomq.runtime.cancellation import RunToken
from echomq.runtime.error_text import one_line, traceback_of
from echomq.worker.execution.dependency_injection import Created, LoopManager, Needs, Values, resolve, resolve_in_thread
from echomq.worker.execution.django_connections import wait_for_queries
from echomq.worker.execution.returned_coroutines import await_for_thread
from echomq.worker.execution.side_threads import SideThreads, await_on_loop

T = TypeVar("T")

log: Final = logging.getLogger("echomq.worker")


class MiddlewareRunner:
    """Runs the middleware around one run of a job.

    Coroutine jobs use the async methods, and plain jobs use the `_in_thread` methods. With `frees_variables`, nobody
    looks at an error's variables after the hooks.
    """

    __slots__ = ("_entered", "_forks", "_frees", "_job", "_layers", "_loop", "_needs", "_side_threads", "_values")

    def __init__(
        self,
        job: JobContext,
        layers: list[Layer],
        needs: Needs,
        values: Values,
        side_threads: SideThreads,
        *,
        frees_variables: bool = False,
    ) -> None:
        self._job = job
        self._frees = frees_variables
        self._layers = layers
        self._needs = needs
        self._values = values
        self._side_threads = side_threads
        self._loop = side_threads.loop
        self._forks = fork_guard.forks
        self._entered: list[Layer | Hook] = []
        """The layers whose `after` or `error` hook is still to run, and the exits of their context managers."""

    async def call(self, function: Callable[..., Any], args: tuple[object, ...], kwargs: dict[str, object]) -> object:
        """Enter the middleware, then await the function with its dependencies."""
        for layer in self._layers:
            if layer.aaround is not None:
                manager = _context_manager_from(layer.aaround, self._job, "__aexit__")
                await manager.__aenter__()
                self._entered.append(manager.__aexit__)
            elif layer.around is not None:
                self._enter(_context_manager_from(layer.around, self._job, "__exit__"))
            if layer.before is not None:
                await (layer.before(self._job) if layer.before_is_async else self._hook_in_side_thread(layer.before))
            self._entered.append(layer)
        if not self._needs:
            return await function(*args, **kwargs)  # the caller finishes the value, before `leave`
        value: object = None
        failure: BaseException | None = None
        run, created = self._job.internal_run, Created()
        async with AsyncExitStack() as stack:
            try:
                given = await resolve(self._needs, self._values, stack, self._side_threads, created)
                run.note_dependencies((*given.values(), *created.values()))
                value = await afinished(await function(*args, **kwargs, **given))
                check_return(self._job)
            except BaseException as error:
                failure = error
                stack.push_async_callback(wait_for_queries)
                await afinish_steps(self._job, error)  # finish the steps before their dependencies are closed
                raise
            finally:
                fork_guard.end_if_forked(self._forks)
        if failure is not None:
            raise failure
        return value

    async def leave(self, result: object, error: BaseException | None) -> BaseException | None:
        """Run the `after` or `error` hooks and exit the `around` hooks, innermost first.

        This never raises. If an `around` raises a new exception, that exception is returned, and becomes the job's
        error.
        """
        fork_guard.end_if_forked(self._forks)
        first, raised, cut_short = error, None, False
        if error is not None:
            self._entered.append(wait_for_queries)
        while self._entered:
            entered = self._entered.pop()
            if not isinstance(entered, Layer):
                try:
                    if is_awaitable(leaving := entered(*_exit_arguments(error))):
                        await leaving
                except BaseException as other:  # noqa: BLE001  (it counts as the job's)
                    if other is not error:
                        raised = error = other
                # If this block's own cancel scope has interrupted a hook, the hooks outside the block still run.
                cut_short = cut_short and self._job.internal_is_interruption(asyncio.CancelledError)
            elif not cut_short and (hook := entered.after if error is None else entered.error) is not None:
                given, on_loop = (result, entered.after_is_async) if error is None else (error, entered.error_is_async)
                try:
                    await (hook(self._job, given) if on_loop else self._hook_in_side_thread(hook, given))
                except asyncio.CancelledError:
                    # The worker's grace period is over, a cancel request arrived after the function ended, or a
                    # middleware's cancel scope was cancelled. The job's outcome does not change.
                    log.warning("job %s: interrupted the hooks that run after the job", self._job.id)
                    cut_short = True
                except BaseException as other:  # noqa: BLE001  (whatever a hook raises, the verdict stays)
                    self._log_hook_error(hook, other)
        if error is not None and self._frees:
            free_variables(first, error)
        return raised

    def call_in_thread(
        self, function: Callable[..., Any], args: tuple[object, ...], kwargs: dict[str, object], token: RunToken | None
    ) -> object:
        """Like `call`, for a plain function. If it returns an awaitable, wait while the loop runs that."""
        for layer in self._layers:
            if layer.around is not None:
                self._enter(_context_manager_from(layer.around, self._job, "__exit__"))
            elif layer.aaround is not None:
                self._enter(LoopManager(_context_manager_from(layer.aaround, self._job, "__aexit__"), self._loop))
            if layer.before is not None and (returned := layer.before(self._job)) is not None:
                self._await_in_thread(returned)
            self._entered.append(layer)
        if not self._needs:
            return self._result(function(*args, **kwargs), token)
        value: object = None
        failure: BaseException | None = None
        run, created = self._job.internal_run, Created()
        with _TimedStack(self._job) as stack:
            try:
                given = resolve_in_thread(self._needs, self._values, stack, self._loop, created)
                run.note_dependencies((*given.values(), *created.values()))
                value = self._result(function(*args, **kwargs, **given), token)
                check_return(self._job)
            except BaseException as error:
                fork_guard.end_if_forked(self._forks)
                failure = error
                if (state := run.used_memo()) is not None:
                    state.finish_steps()
                raise
        if failure is not None:
            raise failure
        return value

    def leave_in_thread(self, result: object, error: BaseException | None) -> BaseException | None:
        """Like `leave`, for a plain function."""
        fork_guard.end_if_forked(self._forks)
        first = error
        raised: BaseException | None = None
        while self._entered:
            entered = self._entered.pop()
            if error is None:
                raised = error = self._job.internal_failed_by_timeout()  # the time can also run out in a hook
            if not isinstance(entered, Layer):
                try:
                    entered(*_exit_arguments(error))
                except BaseException as other:  # noqa: BLE001  (it counts as the job's)
                    if other is not error:
                        raised = error = other
            elif (hook := entered.after if error is None else entered.error) is not None:
                try:
                    if (returned := hook(self._job, result if error is None else error)) is not None:
                        self._await_in_thread(returned)
                except BaseException as other:  # noqa: BLE001  (whatever a hook raises, the verdict stays)
                    self._log_hook_error(hook, other)
        if error is not None and self._frees:
            free_variables(first, error)
        return raised

    def _result(self, returned: object, token: RunToken | None) -> object:
        fork_guard.end_if_forked(self._forks)
        if not is_awaitable(value := finished(returned)):
            return value
        return await_on_loop(self._loop, await_for_thread(value, self._job, token or RunToken()))

    def _enter(self, manager: Any) -> None:
        manager.__enter__()
        self._entered.append(manager.__exit__)

    async def _hook_in_side_thread(self, hook: Hook, *args: object) -> None:
        value = await self._side_threads.run(partial(hook, self._job, *args))
        if is_awaitable(value):
            await value

    def _await_in_thread(self, returned: object) -> None:
        if is_awaitable(returned):
            await_on_loop(self._loop, returned)

    def _log_hook_error(self, hook: Hook, error: BaseException) -> None:
        log.error(
            "job %s: the hook %s raised an exception, which does not change the job's outcome",
            self._job.id,
            _name(hook),
            exc_info=error,
        )


def free_variables(*errors: BaseException | None) -> None:
    """Drop the local variables of the calls that these errors and their causes have ended."""
    for error in errors:
        for found in () if error is None else with_causes(error):
            clear_frames(traceback_of(found))


class _TimedStack(ExitStack):
    """The dependencies of a plain function. If the time runs out while one closes, the others see the timeout."""

    def __init__(self, job: JobContext) -> None:
        super().__init__()
        self._job = job

    def enter_context(self, cm: AbstractContextManager[T, Any]) -> T:
        value = super().enter_context(cm)
        self.push(self._check)
        return value

    def _check(self, kind: object, *_: object) -> None:
        if kind is None and (timeout := self._job.internal_failed_by_timeout()) is not None:
            raise timeout


def _context_manager_from(hook: Hook, job: JobContext, exit_name: str) -> Any:
    """Return the context manager that `hook` makes."""
    manager = hook(job)
    if not hasattr(manager, exit_name):
        raise TypeError(
            f"{_name(hook)} must yield, or return a context manager; a {type(manager).__name__} has no {exit_name}"
        )
    return manager


def _exit_arguments(error: BaseException | None) -> tuple[object, object, object]:
    return (None, None, None) if error is None else (type(error), error, traceback_of(error))


def _name(hook: Hook) -> str:
    return one_line(getattr(hook, "__qualname__", hook))
