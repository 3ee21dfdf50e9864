"""Runs an app's startup hooks, shutdown hooks, lifespans and worker-scoped dependencies, once per worker process.

They start in the order they were registered, dependencies last, and stop in reverse. If one fails, the later ones never
start and the earlier ones are stopped. A shutdown hook counts as started once everything before it has started. All of
this happens in one task on the worker's loop. A dependency that was not required at the start is built in that task
too, when a job first needs it, so a slow plain factory then holds up the other jobs.

If a task group in a hook or dependency fails, it cancels that task, which closes everything. The lifespan is then
*lost*, and its process must start no further job. A client that breaks without cancelling the task goes unnoticed.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterable, Iterator, Mapping
from contextlib import (
    AbstractContextManager,
    AsyncContextDecorator,
    AsyncExitStack,
    ContextDecorator,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from contextvars import copy_context
from functools import partial
from typing import Any, Final, TypeAlias, cast

from echomq.app.errors import StartupError
from echomq.app.jobs.job_function import JobFunction
from echomq.app.jobs.middleware import Layer, yielding_hook_error
from echomq.app.payload.depends import Dependency, FactoryKind
from echomq.helpers.callables import is_awaitable, yields
from echomq.identity.errors import InvalidInputError
from echomq.runtime.error_text import summary
from echomq.wire.loop_lifetime import plain_task
from echomq.worker.execution import django_connections, django_health_checks
from echomq.worker.execution.dependency_injection import resolve
from echomq.worker.execution.framework_scopes import framework_layers, sentry_layers
from echomq.worker.logs.hook_logging import open_to_hooks
from echomq.worker.logs.own_loggers import protect_loggers

log: Final = logging.getLogger("echomq.worker")

CLEANUP_TIMEOUT_S: Final = 2.0
"""How long to wait for user code that cannot be forced to stop, such as a cancelled hook."""

_BuildRequest: TypeAlias = tuple[Dependency, asyncio.Future[BaseException | None]] | None
"""A request to the lifespan's task: a dependency to build and a future for its error, or None to shut down."""

LOSS_TEXT: Final = "a lifespan or a worker-scoped dependency ended by itself"

_NOT_STARTED: Final = (Generator, AsyncGenerator, ContextDecorator, AsyncContextDecorator)
"""What calling a function that yields returns, without and with `@contextmanager` or `@asynccontextmanager`."""


class Lifespan:
    """Starts and stops the hooks and worker-scoped dependencies of an app.

    With `in_callers_scope`, jobs use the database connection and app context of the code that runs them.

    If the lifespan is lost after its startup, `on_lost` is called before anything is closed. After a loss, `stop` waits
    at most `lost_cleanup_s` seconds, because a cleanup may be waiting for the task that has failed.
    """

    def __init__(
        self,
        *,
        in_callers_scope: bool = False,
        on_lost: Callable[[], None] = lambda: None,
        lost_cleanup_s: float = 30.0,
        has_codec: bool = False,
    ) -> None:
        self._has_codec = has_codec
        self._on_lost = on_lost
        self._lost_cleanup_s = max(lost_cleanup_s, CLEANUP_TIMEOUT_S)
        self._in_callers_scope = in_callers_scope
        self.layers: list[Layer] = []
        """The middleware for the frameworks that were set up when startup finished."""
        self.sentry_layers: list[Layer] = []
        """The part of `layers` that also encloses the middleware of a batch's jobs."""
        self._needs: dict[Callable[..., object], Dependency] = {}
        self.state: dict[str, object] = {}
        """The merged mappings that the lifespan functions yielded."""
        self.values: dict[Callable[..., object], object] = {}
        """The values of worker-scoped dependencies, by factory."""
        self._task: asyncio.Task[None] | None = None
        self._context = copy_context()
        self._hooks: tuple[tuple[str, Callable[[], object]], ...] = ()
        self._build_requests = asyncio.Queue[_BuildRequest]()
        self._is_building = False
        self._provided: set[str] = set()
        """The names of the jobs whose worker-scoped dependencies are all built."""
        self.closing: str | None = None
        """The name of the hook or dependency that is being shut down."""
        self.is_lost = False
        self._loss: tuple[str, BaseException | None] | None = None
        """The name of the hook or dependency that caused the loss, and its error. They are known once it is closed."""
        self._is_stopping = False
        """Whether this class has told its task to end.

        `Task.cancelling()` can't tell, because a hook's task group cancels the task too when it fails.
        """

    def require(self, dependencies: Iterable[Dependency]) -> None:
        """Register the worker-scoped dependencies among `dependencies` to be built at startup."""
        for dependency in _worker_scoped(dependencies):
            self._needs.setdefault(dependency.factory, dependency)

    def lacks(self, job: JobFunction[..., Any]) -> bool:
        """Return whether the job has worker-scoped dependencies that `provide` must build before it can run."""
        if job.name in self._provided or self._in_callers_scope:
            return False
        if any(dependency.factory not in self.values for dependency in _worker_scoped(job.arguments.needs.values())):
            return True
        self._provided.add(job.name)
        return False

    async def provide(self, job: JobFunction[..., Any]) -> BaseException | None:
        """Build the job's worker-scoped dependencies that are missing. If a factory raises, return its error."""
        for need in _worker_scoped(job.arguments.needs.values()):
            if need.factory not in self.values:
                built: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
                self._build_requests.put_nowait((need, built))
                task = self._task or self._new_task(asyncio.get_running_loop().create_future())
                if not self.is_lost:
                    await asyncio.wait((built, task), return_when=asyncio.FIRST_COMPLETED)
                if built.cancelled() or not built.done():
                    return StartupError(f"could not build the dependency {need.name}: its task was cancelled")
                if (error := built.result()) is not None:
                    return error
        return None

    @property
    def is_needed(self) -> bool:
        """Whether there are any worker-scoped dependencies."""
        return bool(self._needs)

    async def start(self, hooks: Iterable[tuple[str, Callable[[], object]]]) -> None:
        """Start the hooks, lifespans and dependencies. If one raises, stop the earlier ones and raise
        `StartupError`."""
        self._hooks = tuple(hooks)
        self._task, self._context, self._build_requests = None, copy_context(), asyncio.Queue[_BuildRequest]()
        self.is_lost, self._loss, self._is_stopping = False, None, False
        self._provided.clear()
        self.state.clear()
        self.values.clear()
        protect_loggers()
        if not (self._hooks or self._needs):
            self.find_frameworks()
            return
        started = asyncio.get_running_loop().create_future()
        task = self._new_task(started)
        try:
            with open_to_hooks():
                await asyncio.wait((started, task), return_when=asyncio.FIRST_COMPLETED)
            if started.cancelled():
                await self.raise_if_lost()
        except asyncio.CancelledError:
            await self._cancel_and_wait(task)
            raise
        protect_loggers()  # a hook may have set up a framework, whose logging setup disables other loggers
        if not started.done():
            task.result()

    async def raise_if_lost(self) -> None:
        """If the lifespan is lost, wait until everything is closed, and raise `StartupError` with the cause."""
        if self.is_lost:
            await self.stop()
            name, error = self._loss or ("some code", None)
            what = "cancelled the task that keeps them open" if error is None else f"raised {summary(error)}"
            raise StartupError(f"{LOSS_TEXT}: {name} {what}") from error

    def _new_task(self, started: asyncio.Future[None]) -> asyncio.Task[None]:
        """Create the task that starts and stops everything.

        Some context managers must be exited by the task that entered them, and none may see a job's context.
        """
        self._task = asyncio.create_task(self._run(started), name="echomq lifecycle", context=self._context)
        return self._task

    async def stop(self, hurry: asyncio.Event | None = None) -> None:
        """Stop everything in reverse order, logging any errors.

        Setting `hurry` cancels the cleanup. If it ignores the cancellation, it is abandoned (see `stuck`).
        """
        while not self._build_requests.empty():
            self._build_requests.get_nowait()  # the job that requested this dependency is no longer waiting
        self._build_requests.put_nowait(None)
        if self._task is None or self._is_stopping:
            return
        self._is_stopping = True
        if self._is_building:
            self._task.cancel()
        hurried = plain_task((hurry or asyncio.Event()).wait())
        limit_s = self._lost_cleanup_s if self.is_lost else None
        try:
            await asyncio.wait((self._task, hurried), timeout=limit_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            hurried.cancel()
        if not self._task.done():
            log.warning("the worker is shutting down without waiting for %s", self.closing or "the remaining cleanup")
            await self._cancel_and_wait(self._task)

    @property
    def stuck(self) -> bool:
        """Whether a hook is still running after being cancelled."""
        return self._task is not None and not self._task.done()

    async def _cancel_and_wait(self, task: asyncio.Task[None]) -> None:
        self._is_stopping = True
        task.cancel()
        await asyncio.wait((task,), timeout=CLEANUP_TIMEOUT_S)

    async def _run(self, started: asyncio.Future[None]) -> None:
        async with AsyncExitStack() as stack, self._noticing_loss(started):
            if django_connections.is_set_up() and not self._in_callers_scope:
                await stack.enter_async_context(django_connections.in_task())
            for kind, function in self._hooks:
                try:
                    await getattr(self, f"_{kind}")(function, stack)
                except BaseException as error:
                    _raise_if_cancelled(error)
                    raise _startup_error(f"the {kind} hook {_name(function)}", error) from error
            for need in self._needs.values():
                try:
                    await self._open(need, stack)
                except BaseException as error:
                    _raise_if_cancelled(error)
                    raise _startup_error(f"the dependency {need.name}", error) from error
            self.find_frameworks()  # must run in this task, where a hook may have pushed a Flask app context
            started.set_result(None)
            while (request := await self._build_requests.get()) is not None:
                need, built = request
                try:
                    built.set_result(None if need.factory in self.values else await self._open_late(need, stack))
                finally:
                    built.cancel()  # if the build was cancelled, `provide` must not wait for cleanups that may hang

    @asynccontextmanager
    async def _noticing_loss(self, started: asyncio.Future[None]) -> AsyncGenerator[None]:
        try:
            yield
        except asyncio.CancelledError:
            if not self._is_stopping:
                self.is_lost = True
                if started.done():
                    self._on_lost()
                else:
                    started.cancel()
            raise

    async def _open_late(self, need: Dependency, stack: AsyncExitStack) -> BaseException | None:
        self._is_building = True
        try:
            await self._open(need, stack)
        except BaseException as error:  # noqa: BLE001  (it counts as the job's)
            _raise_if_cancelled(error)
            return error
        finally:
            self._is_building = False
        protect_loggers()
        self.find_frameworks()
        return None

    def find_frameworks(self) -> None:
        """Set `layers` for what the app has set up by now. `start` calls this."""
        self.sentry_layers = sentry_layers(has_codec=self._has_codec)
        self.layers = self.sentry_layers + ([] if self._in_callers_scope else framework_layers())

    async def _startup(self, function: Callable[[], object], _: AsyncExitStack) -> None:
        await _call_hook("startup", function)

    async def _shutdown(self, function: Callable[[], object], stack: AsyncExitStack) -> None:
        stack.push_async_callback(self._close, partial(_call_hook, "shutdown", function), _name(function))

    async def _lifespan(self, function: Callable[[], Any], stack: AsyncExitStack) -> None:
        manager = _as_manager(function())
        plain = not hasattr(manager, "__aenter__")
        inner = self._cleanups(stack, _name(function), plain=plain)
        with _scope(plain):
            yielded: object = inner.enter_context(manager) if plain else await inner.enter_async_context(manager)
        if isinstance(yielded, Mapping):
            self.state.update(cast("Mapping[str, object]", yielded))
        elif yielded is not None:
            raise InvalidInputError(
                "a lifespan function must yield a mapping for current_job().state, or nothing, not "
                f"{type(yielded).__name__}"
            )

    async def _open(self, need: Dependency, stack: AsyncExitStack) -> None:
        plain = need.kind in (FactoryKind.VALUE, FactoryKind.MANAGER)
        inner = self._cleanups(stack, need.name, plain=plain)
        with _scope(plain):
            self.values[need.factory] = (await resolve({"it": need}, self.values, inner, None, self.values))["it"]

    def _cleanups(self, stack: AsyncExitStack, name: str, *, plain: bool) -> AsyncExitStack:
        """Return a nested exit stack that is closed when `stack` is. Its errors are logged instead of raised."""
        inner = AsyncExitStack()

        async def close() -> None:
            with _scope(plain):
                await inner.aclose()

        stack.push_async_callback(self._close, close, name)
        return inner

    async def _close(self, function: Callable[[], object], name: str) -> None:
        task = cast("asyncio.Task[None]", self._task)
        self.closing, cancellations, failure = name, task.cancelling(), None
        try:
            await _call(function)
        except BaseException as error:
            _raise_if_cancelled(error)
            failure = error
            if self.is_lost:
                log.exception("%s raised an exception; closing all lifespans and worker-scoped dependencies", name)
            else:
                log.exception("%s raised an exception while the worker was shutting down", name)
        finally:
            self.closing = None
        # Other cleanups may fail as a result of the loss. A task group or cancel scope withdraws its own cancellation
        # when it exits, which identifies the cause. If none does, the first error counts.
        if self.is_lost and (task.cancelling() < cancellations or (failure is not None and self._loss is None)):
            self._loss = name, failure


def needs_of(job: JobFunction[..., Any]) -> str | None:
    """Return the job's name if the job has worker-scoped dependencies, or else None.

    A job process uses the name to build those dependencies before it runs the job.
    """
    return job.name if job.arguments.needs and any(_worker_scoped(job.arguments.needs.values())) else None


def _worker_scoped(dependencies: Iterable[Dependency]) -> Iterator[Dependency]:
    """Yield the worker-scoped dependencies, nested ones included, in the order they must be created."""
    for dependency in dependencies:
        yield from _worker_scoped(dependency.needs.values())
        if dependency.scope == "worker":
            yield dependency


def _scope(plain: bool) -> AbstractContextManager[None]:
    django_health_checks.check_other_threads()  # the lifespan's connections may have been idle since the startup
    return django_connections.on_loop() if plain else nullcontext()


def _as_manager(returned: object) -> Any:
    """Return a context manager for what a lifespan function has returned: a generator, or already a manager.

    Any iterator counts as a generator, because a tracing decorator may return its own.
    """
    if isinstance(returned, AsyncIterator):
        return asynccontextmanager(lambda: cast("AsyncGenerator[object]", returned))()
    if isinstance(returned, Iterator):
        return contextmanager(lambda: cast("Generator[object]", returned))()
    return returned


async def _call_hook(kind: str, function: Callable[[], object]) -> None:
    """Call a startup or shutdown hook, and raise if that has only created a generator.

    The function alone doesn't show this, because a decorator may run the generator itself.
    """
    if issubclass(type(await _call(function)), _NOT_STARTED) and yields(function):
        raise yielding_hook_error(kind, function)


async def _call(function: Callable[[], object]) -> object:
    with _scope(not inspect.iscoroutinefunction(function)):
        value = function()
    return await value if is_awaitable(value) else value


def _raise_if_cancelled(error: BaseException) -> None:
    """Re-raise `error` if it is this task's cancellation. Any other exception is a failure of the user's code."""
    task = asyncio.current_task()
    if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
        raise error


def _startup_error(source: str, error: BaseException) -> StartupError:
    log.error("%s raised an exception, so the worker could not start", source, exc_info=error)
    return StartupError(f"{source} raised {summary(error)}")


def _name(function: Callable[..., object]) -> str:
    return getattr(function, "__qualname__", repr(function))
