"""Django's database connections around jobs and hooks. Django is not imported unless the app has set it up.

A worker treats a job as Django treats a request. In a test's drain, jobs borrow the test's connections, or else close
their own, because an open connection prevents the test database from being dropped.

For caches and the script prefix, see `django_scope.py`. For the query of an interrupted job, see `django_queries.py`.
For the objects that an async run shares, see `django_run_connections.py`. For dropped connections in pools and in other
threads, see `django_health_checks.py`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial
from importlib import import_module
from typing import Any, Final, TypeVar

from echomq.app.jobs.resuming.step_writes import in_callers_blocks
from echomq.helpers.loaded_modules import loaded
from echomq.worker.execution.django_health_checks import check_other_threads
from echomq.worker.execution.django_run_connections import ALLOW_ON_LOOP, RunConnections, current_run, extend

T = TypeVar("T")

_SET_BY_ECHOMQ: Final = "during a hook of EchoMQ"

_lent: Final = ContextVar[Sequence[Any] | None]("echomq lent connections", default=None)
"""The connections that a drain lends to its jobs, possibly an empty sequence. None outside a drain."""


def is_set_up() -> bool:
    """Return whether `django.setup()` has run."""
    registry = loaded("django.apps", "apps")
    return registry is not None and bool(registry.apps.ready)


def has_database_without_pool() -> bool:
    """Return whether Django is set up with a database to which each thread opens a connection of its own."""
    if not is_set_up():
        return False
    databases: Any = import_module("django.conf").settings.DATABASES.values()
    return any(
        database.get("ENGINE") not in (None, "", "django.db.backends.dummy")
        and not (database.get("OPTIONS") and database["OPTIONS"].get("pool"))
        for database in databases
    )


def call_with_connections(function: Callable[[], T]) -> T:
    """Call a blocking function that a task has handed to this thread, such as a plain hook.

    Within an async run, the function uses the run's connections. Otherwise it uses the thread's, as a plain job does.
    """
    if (run := current_run.get()) is not None:
        return run.call(partial(_call_in_thread, function) if _lent.get() else function)
    return _call_in_thread(function) if is_set_up() else function()


def _call_in_thread(function: Callable[[], T]) -> T:
    with in_thread():
        return function()


@contextmanager
def in_thread(_: object = None, *, for_good: bool = False) -> Generator[None]:
    """Close this thread's broken and expired connections before and after the block.

    With `for_good`, close all of its connections after the block.
    """
    if lent := _lent.get():
        with _borrowing(lent):
            yield
        return
    with check_other_threads():
        _close()
        try:
            yield
        finally:
            _close(for_good=for_good or lent is not None)


@asynccontextmanager
async def in_task(_: object = None) -> AsyncGenerator[None]:
    """Give a coroutine its own connections and a thread for its queries, and close the connections after the block."""
    _connections()  # the run's objects are found only through the extended handler
    sync: Any = sys.modules["asgiref.sync"]  # `django.db` has imported it, and `import_module` is slow
    run, borrowed, lent = RunConnections(), ExitStack(), _lent.get()
    context = _context_for(run, sync)
    # Resetting these context variables would only cost time, because the block ends with its task.
    current_run.set(run)
    check_other_threads()
    async with context:
        try:
            if lent:
                await sync.sync_to_async(borrowed.enter_context)(_borrowing(lent))
            yield
        finally:
            try:
                if lent:
                    await sync.sync_to_async(borrowed.close)()
                elif run.end():
                    await _after_queries()
            finally:
                if run.query_thread is not None:
                    run.query_thread.shutdown(wait=False)
                # A task that outlives the job gets another thread from asgiref.
                getattr(sync.SyncToAsync, "context_to_thread_executor", {}).pop(context, None)


def _context_for(run: RunConnections, sync: Any) -> Any:
    """Return the `ThreadSensitiveContext` that sends this task's `sync_to_async` calls to `run`.

    asgiref's public way is only the fallback for its undocumented attributes. That way refuses the queries of a task
    that outlives the job, and makes a job without queries a tenth slower.
    """
    context = sync.ThreadSensitiveContext()
    try:
        sync.AsyncToSync.executors.current = None  # an enclosing view's or test's thread may be waiting for this task
        sync.SyncToAsync.context_to_thread_executor[context] = run
        context.token = sync.SyncToAsync.thread_sensitive_context.set(context)
    except AttributeError:
        return sync.ThreadSensitiveContext(executor=run)
    return context


async def wait_for_queries(*_: object) -> None:
    """Wait for the `sync_to_async` call that a failed or cancelled async run may have left running.

    Hooks and dependencies share that call's connections, so they could reset its schema or join its transaction.
    """
    run = current_run.get()
    if run is not None and run.query_thread is not None and vars(run.objects):
        await _after_queries()


async def _after_queries() -> None:
    """Make an empty call in the run's thread, which takes its calls in order."""
    await import_module("asgiref.sync").sync_to_async(lambda: None)()


@contextmanager
def on_loop() -> Generator[None]:
    """Let a plain startup or shutdown hook, or a module that is being imported, use the ORM on the loop.

    The hook is not moved to a thread, because there it could not set a signal handler or access the loop.
    """
    if not is_set_up() or os.environ.get(ALLOW_ON_LOOP):
        yield
        return
    os.environ[ALLOW_ON_LOOP] = _SET_BY_ECHOMQ
    try:
        with current_run.set(None), in_thread(for_good=True):
            yield
    finally:
        # If the hook has changed `DJANGO_ALLOW_ASYNC_UNSAFE`, keep the hook's value.
        if os.environ.get(ALLOW_ON_LOOP) == _SET_BY_ECHOMQ:
            os.environ.pop(ALLOW_ON_LOOP, None)


def close_all() -> None:
    """Close this thread's connections, except for those in an atomic block."""
    if is_set_up():
        with suppress(Exception):  # a connection that fails to close is broken already
            _close(for_good=True)


def close_before_fork() -> None:
    """Close this thread's database and cache connections and all connection pools, so that forks don't share them."""
    if not is_set_up():
        return
    connections = _connections()
    connections.close_all()
    for alias, database in connections.settings.items():
        if database["OPTIONS"].get("pool") and hasattr(connections[alias], "close_pool"):
            connections[alias].close_pool()
    import_module("django.core.cache").caches.close_all()


def initialized_connections() -> Sequence[Any]:
    """Return the connections that this thread has used. The result is empty if Django is not set up."""
    return _connections().all(initialized_only=True) if is_set_up() else ()


def callers_connections() -> Sequence[Any]:
    """Return this thread's connections, open or not. The result is empty if Django is not set up."""
    return _connections().all() if is_set_up() else ()


async def acallers_connections() -> Sequence[Any]:
    """Return the connections that this task's awaited queries use."""
    return await import_module("asgiref.sync").sync_to_async(callers_connections)() if is_set_up() else ()


@contextmanager
def draining(callers: Sequence[Any], concurrency: int) -> Generator[int]:
    """Set up Django's connections for a test's drain, and yield the concurrency that the drain may use.

    Inside a transaction the concurrency is 1. Whenever it is 1, jobs use the caller's connections.
    """
    if any(connection.in_atomic_block for connection in callers):
        concurrency = 1
    lent = callers if concurrency == 1 else ()
    with ExitStack() as stack:
        stack.callback(_lent.reset, _lent.set(lent))
        stack.enter_context(in_callers_blocks(lent))
        for connection in lent:
            connection.inc_thread_sharing()
            stack.callback(connection.dec_thread_sharing)
        yield concurrency


@contextmanager
def _borrowing(lent: Sequence[Any]) -> Generator[None]:
    """Make this thread use the `lent` connections during the block."""
    connections = _connections()
    own = {connection.alias: connection for connection in connections.all(initialized_only=True)}
    with ExitStack() as stack:
        for connection in lent:
            alias = connection.alias
            connections[alias] = connection
            if alias in own:
                stack.callback(connections.__setitem__, alias, own[alias])
            else:
                stack.callback(connections.__delitem__, alias)
        for connection in lent:
            if connection.in_atomic_block:
                stack.enter_context(_as_if_committed(connection))
        yield


@contextmanager
def _as_if_committed(connection: Any) -> Generator[None]:
    """Run the block's `on_commit` callbacks at its end, as they would have run in a worker; a test never commits."""
    before = len(connection.run_on_commit)
    try:
        with import_module("django.test").TestCase.captureOnCommitCallbacks(using=connection.alias, execute=True):
            yield
    finally:
        # Remove the callbacks that have run, or a `captureOnCommitCallbacks` around the drain would run them again.
        del connection.run_on_commit[before:]


def _close(*, for_good: bool = False) -> None:
    for connection in _connections().all(initialized_only=True):
        if connection.in_atomic_block:  # a transaction is open, such as a test's
            continue
        connection.queries_log.clear()  # this log grows when DEBUG is on
        if for_good:
            connection.close()
        else:
            # `CONN_HEALTH_CHECKS` sets this attribute, but only when Django connects, which may have been at import.
            connection.health_check_enabled = True
            connection.close_if_unusable_or_obsolete()


@cache
def _connections() -> Any:
    connections = import_module("django.db").connections
    extend(connections)
    return connections
