"""Decides whether a send of `echomq.django.mq` waits for a commit, and for which. `_holder.py` then holds its jobs.

A `TestCase` never commits. There a job is sent at once, and a task waits for `captureOnCommitCallbacks`. Both meet the
refusals that the atomic blocks of the tested code would cause in production.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from typing import Any, Final
from weakref import WeakSet

from asgiref.sync import AsyncToSync, sync_to_async
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from echomq.app.jobs.resuming.step_writes import blocks_of_others, sends_at_once
from echomq.app.jobs.resuming.transactions import is_of_test_case, note_send_in_test
from echomq.django._app import ALIAS, ENTRY, OPTIONS, mq
from echomq.django._holder import Holder
from echomq.django._settings import Options, misconfigured, options_of
from echomq.worker.execution.django_run_connections import current_run

__all__ = ["at_once", "current_options", "holder_of_task", "mq"]

# Every send looks for an atomic block, and the public ways would slow it by a tenth or more. So it first looks into the
# private storage of asgiref's `Local`, and takes the public way only if it finds something there.
_handler: Final[Any] = connections
_executors: Final[ContextVar[object]] = AsyncToSync.executors._storage._data  # noqa: SLF001
"""Is set in the context of a call of `async_to_sync`."""
_connected: Final = WeakSet(connections.all(initialized_only=True))
"""The database connections of all threads."""


@contextmanager
def at_once() -> Generator[None]:
    """Send the jobs and tasks of this `with` block at once, even in a transaction. A rollback doesn't undo them.

    Use it for an alert that must survive a rollback, or if the atomic block itself needs the job's result.
    """
    with sends_at_once.set(True):
        yield


class _Transactions:
    """Tells the app's sends about Django's atomic blocks."""

    def holder(self) -> Holder | None:
        # Look the storage up each time, because an async run has its own (`django_run_connections.py`).
        used = _handler._connections._storage.__dict__  # noqa: SLF001
        for name in used:  # `items()` would double this method's time
            # `cvar` has the connections of the thread's event loop, and stays after the loop has ended.
            if asyncio._get_running_loop() if name == "cvar" else used[name].in_atomic_block:  # noqa: SLF001
                return _holder_of_job()
        return None

    async def hold[T](self, send: Callable[..., T], *args: object) -> T | None:
        # A coroutine can't open an atomic block. But it may be called from one by `async_to_sync`, as an async receiver
        # of a signal is, or be a job whose plain dependency has opened one.
        if _executors.get(None) is not None and getattr(AsyncToSync.executors, "current", None) is not None:
            candidates = list(_connected)
        elif (run := current_run.get()) is not None:
            candidates = list(vars(run.objects).values())
        else:
            return None
        if not any(db.in_atomic_block for db in candidates):  # asking the block's thread takes longer than a send
            return None
        holder = None
        with suppress(RuntimeError):  # this task has outlived the call of `async_to_sync`
            holder = await sync_to_async(self.holder)()
        return None if holder is None else await sync_to_async(send)(*args)


def _holder_of_job() -> Holder | None:
    in_blocks, options = _in_blocks(), current_options()
    if not options.enqueue_on_commit or sends_at_once.get():
        return None
    if not all(db.commit_on_exit for db in in_blocks):
        _warn_once_of_manual_commits()
    if not (own := _own_blocks(in_blocks)):
        return None
    awaited = [db for db in own if _will_commit(db)]
    for db in own.keys() - awaited:
        note_send_in_test(db)
    return Holder(own, awaited, has_outbox=options.outbox, stores=options.outbox and bool(awaited))


def holder_of_task(options: Options) -> Holder | None:
    """Return the holder for a task that this thread sends, or None if it goes straight to the server."""
    if not options.enqueue_on_commit or sends_at_once.get():
        return None
    in_blocks, default = _in_blocks(), connections[DEFAULT_DB_ALIAS]
    if default.in_atomic_block and not default.settings_dict["AUTOCOMMIT"]:
        why = (
            "tasks cannot be sent on commit while the database's AUTOCOMMIT is off: turn it on, or set "
            '"enqueue_on_commit": False'
        )
        raise misconfigured(ALIAS, why)
    if not (default.in_atomic_block or options.outbox or _autocommits(default)):
        _warn_once_of_manual_commits()
    awaited = [db for db in in_blocks if db is default or _will_commit(db)]
    if not (awaited or options.outbox):
        return None
    return Holder(_own_blocks(in_blocks), awaited, has_outbox=options.outbox, stores=options.outbox)


@cache
def current_options() -> Options:
    """Return the backend's options. A test may override them, so clear the cache when `TASKS` changes."""
    entry = getattr(settings, "TASKS", {}).get(ALIAS, {})
    return options_of(ALIAS, entry) if entry.get("BACKEND") == ENTRY.get("BACKEND") else OPTIONS


def _in_blocks() -> list[BaseDatabaseWrapper]:
    return [db for db in connections.all(initialized_only=True) if db.in_atomic_block]


def _own_blocks(databases: list[BaseDatabaseWrapper]) -> dict[BaseDatabaseWrapper, Callable[[], bool]]:
    """Return the databases on which the sender itself has an atomic block, each with a test of whether that is open."""
    return {
        db: _watch(db, depth)
        for db in databases
        if db.commit_on_exit and (depth := blocks_of_others(db)) < len(db.atomic_blocks)
    }


def _watch(db: BaseDatabaseWrapper, depth: int) -> Callable[[], bool]:
    # A function with `@transaction.atomic` enters the same object in each call, so compare the savepoints too.
    def blocks() -> object:
        return db.atomic_blocks[: depth + 1], db.savepoint_ids[:depth]

    at_send = blocks()
    return lambda: blocks() == at_send


def _will_commit(db: BaseDatabaseWrapper) -> bool:
    """Whether a database's atomic blocks can commit, unlike those in a `TestCase` or without autocommit."""
    return db.commit_on_exit and not any(map(is_of_test_case, db.atomic_blocks))


def _autocommits(db: BaseDatabaseWrapper) -> bool:
    """Like `get_autocommit()`, but opens no connection."""
    return bool(db.settings_dict["AUTOCOMMIT"]) if db.connection is None else db.autocommit


@cache
def _warn_once_of_manual_commits() -> None:
    logging.getLogger("echomq").warning(
        "autocommit is off, so jobs and tasks are sent at once, and a rollback does not undo the send: call enqueue() "
        "after commit(), or turn autocommit on and use transaction.atomic()"
    )


def _note_connection(connection: BaseDatabaseWrapper, **_: object) -> None:
    _connected.add(connection)


connection_created.connect(_note_connection)
mq.internal_transactions = _Transactions()
