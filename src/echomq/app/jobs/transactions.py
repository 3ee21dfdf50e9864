"""The database transactions that are open around a step or a save, and how Django's are found.

Django is not imported unless the app has set it up. SQLAlchemy's side is `session_writes.py`.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Hashable, Iterable
from typing import Any, Final
from weakref import WeakKeyDictionary


class Transaction:
    """A transaction or a savepoint. A savepoint commits only with the transaction around it."""

    __slots__ = ("committed", "listeners", "wait_for")

    def __init__(self, wait_for: Callable[[Awaitable[Any]], object] | None = None) -> None:
        self.committed: bool | None = None
        """None while it is open."""
        self.listeners: dict[Hashable, Callable[[Transaction], None]] = {}
        """Called when it has ended. They must not raise, since the database's library calls them."""
        self.wait_for = wait_for
        """If it ends on an event loop, how a listener waits for a coroutine there."""


def end_transactions(transactions: Iterable[Transaction], *, committed: bool) -> None:
    """End those that are open, all before the first listener is called."""
    ended = [each for each in tuple(transactions) if each.committed is None]
    for each in ended:
        each.committed = committed
    for each in ended:
        listeners, each.listeners = each.listeners, {}
        for listener in listeners.values():
            listener(each)


class _Commit:
    """The transaction and savepoints that one commit of a Django connection ends, as far as a job has asked."""

    def __init__(self) -> None:
        self.waiting: dict[Transaction, None] = {}
        """Those whose hooks Django has yet to call, in the order in which it will."""
        self.reached: list[Transaction] = []


_on_connection: Final = WeakKeyDictionary[Any, _Commit]()


class _CommitHook:
    """An `on_commit` callback. Django has none for a rollback, but drops these then.

    Only a commit's last hook reports it, so a cursor is stored once, after the callbacks that came before its saves.
    """

    __slots__ = ("_commit", "savepoints", "transaction")

    def __init__(self, connection: Any) -> None:
        self.transaction = Transaction()
        self.savepoints = set(connection.savepoint_ids)
        if (commit := _on_connection.get(connection)) is None or commit.reached:
            commit = _on_connection[connection] = _Commit()
        self._commit = commit
        commit.waiting[self.transaction] = None

    def __call__(self) -> None:
        commit = self._commit
        is_last = next(reversed(commit.waiting), None) is self.transaction
        commit.waiting.pop(self.transaction, None)
        commit.reached.append(self.transaction)
        if is_last:
            end_transactions(commit.reached, committed=True)

    def __del__(self) -> None:
        commit = self._commit
        if self.transaction not in commit.waiting:
            return
        del commit.waiting[self.transaction]
        if commit.reached:  # another callback has raised after the commit, so there is no rollback to report
            self.transaction.listeners.clear()
        end_transactions((self.transaction,), committed=False)


def atomic_blocks() -> list[Transaction]:
    """Return the innermost atomic block of each of this thread's Django connections that is in one."""
    registry: Any = sys.modules.get("django.apps")
    if registry is None or not registry.apps.ready or (db := sys.modules.get("django.db")) is None:
        return []
    return [_innermost(each) for each in db.connections.all(initialized_only=True) if _will_commit(each)]


def _will_commit(connection: Any) -> bool:
    """A `TestCase` never commits its blocks, and without autocommit no block does."""
    blocks = connection.atomic_blocks
    return bool(connection.commit_on_exit) and not all(getattr(each, "_from_testcase", False) for each in blocks)


def _innermost(connection: Any) -> Transaction:
    hook = connection.run_on_commit[-1][1] if connection.run_on_commit else None
    # One hook serves a whole loop of saves.
    is_open = isinstance(hook, _CommitHook) and hook.transaction.committed is None
    if hook is None or not is_open or hook.savepoints != set(connection.savepoint_ids):
        connection.on_commit(hook := _CommitHook(connection))
    return hook.transaction


OpenTransaction = Callable[[], Transaction | None]
"""Returns a session's innermost transaction, if the session has uncommitted writes."""
