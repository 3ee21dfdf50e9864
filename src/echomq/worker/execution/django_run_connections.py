"""Gives an async run one connection object for each database, so that what a hook sets on one reaches the queries.

Django has separate objects for the loop and for each thread, and packages keep state on them, such as a tenant's
schema. Only the run's tasks, the thread of its queries and its plain hooks and dependencies share the run's objects.
Threads such as those of `asyncio.to_thread` keep their own, because they run side by side and would mix their
transactions. For the start and end of a run, see `django_connections.py`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, Self, override

from echomq.worker.execution.django_health_checks import check_thread_if_due

ALLOW_ON_LOOP: Final = "DJANGO_ALLOW_ASYNC_UNSAFE"


class _Store:
    """Has connection objects as attributes that are named after their aliases, like Django's own store."""

    @property
    def _storage(self) -> Self:
        """A send of `echomq.django` looks here for atomic blocks, as it does in Django's store."""
        return self


class RunConnections(Executor):
    """The connection objects of one async run, and the executor of its `sync_to_async` calls.

    The objects and the executor's thread are created when they are first used. Once the run has ended, the last thread
    that leaves `call` closes the connections, because an interrupted hook or query may still be using them.
    """

    def __init__(self) -> None:
        self.objects = _Store()
        self.loop_thread: int | None = threading.get_ident()
        """The thread of the run's tasks. None once the run has ended."""
        self.query_thread: ThreadPoolExecutor | None = None
        self._busy_threads: set[int] = set()

    @override
    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        self.query_thread = self.query_thread or ThreadPoolExecutor(max_workers=1)
        return self.query_thread.submit(self.call, partial(fn, *args, **kwargs))

    def call[T](self, function: Callable[[], T]) -> T:
        """Call a blocking function in this thread, with the run's connection objects."""
        self._busy_threads.add(threading.get_ident())
        _this_thread.run = self
        try:
            return function()
        finally:
            _this_thread.run = None
            self._busy_threads.remove(threading.get_ident())
            if self.loop_thread is None and not self._busy_threads:
                self._close()

    def end(self) -> bool:
        """Note that the run has ended. Return whether a last call in the run's thread is needed to clean up."""
        self.loop_thread = None
        return self.query_thread is not None or any(each.connection for each in list(vars(self.objects).values()))

    def _close(self) -> None:
        for alias in list(vars(self.objects)):
            # Two threads may get here at once, and a pool must not get a connection back twice.
            if (connection := vars(self.objects).pop(alias, None)) is not None:
                connection.close()


class _ThisThread(threading.local):
    run: RunConnections | None = None  # every send reads this, and a missing attribute would be slow


current_run: Final = ContextVar[RunConnections | None]("echomq connections of a run", default=None)
_this_thread: Final = _ThisThread()


def _run_of_caller() -> RunConnections | None:
    run = current_run.get()
    return run if run is not None and run.loop_thread == threading.get_ident() else _this_thread.run


def extend(connections: Any) -> None:
    """Make `django.db.connections` hand out a run's objects within that run, and check threads that are due.

    Django has no hook for this, and modules have already imported the object, so its class is replaced.
    """
    base = connections.__class__

    class ConnectionHandler(base):  # type: ignore[misc, valid-type]
        def __getitem__(self, alias: str) -> Any:
            check_thread_if_due(self)
            if (run := _run_of_caller()) is None or alias not in self.settings:
                return base.__getitem__(self, alias)
            if not hasattr(run.objects, alias):
                connection = self.create_connection(alias)
                connection.inc_thread_sharing()
                vars(run.objects).setdefault(alias, connection)  # another of the run's threads may have been faster
            return getattr(run.objects, alias)

        def __setitem__(self, alias: str, connection: Any) -> None:
            setattr(self._connections if (run := _run_of_caller()) is None else run.objects, alias, connection)

        def __delitem__(self, alias: str) -> None:
            delattr(self._connections if (run := _run_of_caller()) is None else run.objects, alias)

        @property
        def _connections(self) -> Any:
            """Django's private store, from which `all(initialized_only=True)` learns what the caller has used."""
            if (run := _run_of_caller()) is None:
                return vars(self)["_connections"]
            # The loop has used no connection, unless it may query. Otherwise `close_old_connections()` would raise
            # there, and a task would mistake the atomic block of another task's call for its own.
            is_hidden = run.loop_thread == threading.get_ident() and not os.environ.get(ALLOW_ON_LOOP)
            return _Store() if is_hidden else run.objects

    connections.__class__ = ConnectionHandler
