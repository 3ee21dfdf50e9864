"""Replaces the connections that the database has dropped before a job uses them, since a task may have one attempt.

Django checks the connections of a job's own thread, as `django_connections.py` arranges. This module covers pools, and
the other threads that query for a job, which Django never checks: the thread that asgiref shares among the async code
of all plain jobs, and the threads of `asyncio.to_thread`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar, Token
from functools import partial
from importlib import import_module
from threading import get_ident
from typing import Any, Final

from echomq.helpers.loaded_modules import loaded

_checked_threads: Final = ContextVar[set[int] | None]("echomq checked threads", default=None)
"""The threads whose connections need no further check for the current job or hook. None outside those."""


def check_other_threads() -> Token[set[int] | None]:
    """Have every other thread check its connections once, when the current job or hook first uses one of them."""
    return _checked_threads.set({get_ident()})


def check_thread_if_due(connections: Any) -> None:
    """Close this thread's broken connections, if `check_other_threads` has asked for that.

    Other jobs may be using the connections, so those that work stay open, however old they are.
    """
    checked = _checked_threads.get()
    if checked is None or get_ident() in checked:
        return
    checked.add(get_ident())
    for connection in connections.all(initialized_only=True):
        if connection.connection is not None and not connection.in_atomic_block and not connection.is_usable():
            connection.close()


def check_pools() -> None:
    """Have every pool of PostgreSQL connections, present or future, check a connection before handing it out."""
    import_module("django.db.backends.signals").connection_created.connect(_add_checks)
    _add_checks()


def _add_checks(**_: object) -> None:
    # Use Django's private `_connection_pools`, because the public `pool` would create a pool, and so fix its settings
    # before a hook or a test runner has changed them. A pool has no public way to get a check after its creation.
    if backend := loaded("django.db.backends.postgresql.base", "DatabaseWrapper"):
        for pool in list(getattr(backend.DatabaseWrapper, "_connection_pools", {}).values()):
            check = getattr(pool, "_check", None) or pool.check_connection
            if getattr(check, "func", None) is not _check_pooled:
                pool._check = partial(_check_pooled, pool, check)  # noqa: SLF001


def _check_pooled(pool: Any, check: Callable[[Any], None], raw: Any) -> None:
    try:
        check(raw)
    except Exception:
        # The pool's other connections have probably been dropped too. The pool would try them one by one, with pauses
        # that double, and time out after the seventh. So replace them all now.
        pool.check()
        raise
