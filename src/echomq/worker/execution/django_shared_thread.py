"""Replaces the broken database connections of asgiref's shared thread.

If a plain job runs async code, such as an async hook or `asyncio.run`, that code makes its queries in one thread that
the whole process shares. Django never checks that thread's connections. For those of a job's own thread, see
`django_connections.py`.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

from echomq.helpers.exception_groups import with_causes
from echomq.helpers.forks import on_fork
from echomq.worker.execution.django_connections import initialized_connections, is_set_up
from echomq.worker.execution.side_threads import start_on_loop

_WAIT_S: Final = 1.0
"""How long a failed job waits for the check. If the shared thread is busy for longer, the check still runs later."""


def close_broken_connections(error: BaseException, loop: asyncio.AbstractEventLoop) -> None:
    """If a connection error has led to `error`, close the shared thread's broken connections. Call this in a thread.

    Other jobs may be using the connections, so those that work stay open, however old they are.
    """
    if is_set_up() and any(map(_is_connection_error, with_causes(error))):
        with suppress(Exception):  # the job's outcome stands, and the next connection error repeats the check
            asgiref_sync = import_module("asgiref.sync")
            on_fork(asgiref_sync.SyncToAsync, _renew_executor)
            check = asgiref_sync.sync_to_async(_close_broken)
            start_on_loop(loop, check()).result(_WAIT_S)


def _renew_executor(sync_to_async_class: Any) -> None:
    """Give a fork its own shared thread, because the check may be the first to start that thread.

    A fork inherits asgiref's executor without its thread, so every `sync_to_async` in the fork would wait forever.
    """
    sync_to_async_class.single_thread_executor = ThreadPoolExecutor(max_workers=1)


def _is_connection_error(error: BaseException) -> bool:
    db: Any = import_module("django.db")
    return issubclass(type(error), (db.InterfaceError, db.OperationalError))


def _close_broken() -> None:
    for connection in initialized_connections():
        if connection.connection is not None and not connection.in_atomic_block and not connection.is_usable():
            connection.close()
