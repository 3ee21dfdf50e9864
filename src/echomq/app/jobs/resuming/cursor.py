"""`Cursor`: a loop's saved position. A save inside a database transaction takes effect only when that commits."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar

from echomq.app.jobs.resuming.checked_calls import checked
from echomq.app.jobs.retry_snooze_discard import Discard, Suspended
from echomq.app.payload.memo_values import words
from echomq.protocol.call import Plan

if TYPE_CHECKING:
    # These modules are imported lazily, because a program that only sends jobs does not need them.
    from echomq.app.jobs.resuming.memo import Memo
    from echomq.app.jobs.resuming.transactions import Transaction

T = TypeVar("T")


class Cursor(Generic[T]):
    """A loop's saved position, as returned by `current_job().cursor(...)`."""

    __slots__ = ()

    @property
    def value(self) -> T:
        """The last position saved in this run or an earlier one, unless it was rolled back. At first it is `start`."""
        raise NotImplementedError

    def save(self, value: T) -> None:
        """Record that all work up to `value` is done. If the worker is stopping, another worker resumes the job here.

        Inside a Django atomic block, or while an injected SQLAlchemy session has uncommitted writes, the save takes
        effect only when that transaction commits, and the job does not leave a stopping worker at this point.
        """
        raise NotImplementedError

    async def asave(self, value: T) -> None:
        """Async version of `save`."""
        raise NotImplementedError


class _Uncommitted(NamedTuple, Generic[T]):
    """A save that is pending until its enclosing transactions commit."""

    transactions: list[Transaction]
    value: T
    data: bytes


class MemoCursor(Cursor[T]):
    """A cursor in a job's memo."""

    __slots__ = ("_entry", "_form", "_items", "_memo_of_run", "_mq", "_uncommitted", "_value")

    def __init__(self, memo: Memo, entry: str, start: T) -> None:
        from echomq.app.jobs.resuming.cursor_items import items_of_cursor  # lazy: a sender doesn't need it

        memo.check_room(entry)
        self._memo_of_run, self._mq, self._entry = memo, memo.mq, entry
        self._form = memo.cursor_form(entry, start)
        self._value: T = memo.restored(entry, self._form) if entry in memo.entries else start
        self._uncommitted: list[_Uncommitted[T]] = []
        self._items = items_of_cursor(memo, entry, self._form)

    def __repr__(self) -> str:
        return f"<{words(self._entry)}>"

    def _memo(self) -> Memo:
        return self._memo_of_run

    @property
    def value(self) -> T:
        saves = self._uncommitted
        while saves and any(transaction.committed is False for transaction in saves[-1].transactions):
            saves.pop()
        return saves[-1].value if saves else self._value

    @value.setter
    def value(self, _: T) -> None:
        raise AttributeError(
            f"cannot assign to the value of {words(self._entry)}: call save(), as in cursor.save(cursor.value + 1)"
        )

    @checked("cursor.save(position)")
    def save(self, value: T) -> None:
        memo = self._memo()
        memo.run(self._save, value, memo.open_transactions())
        memo.check_may_continue()

    @checked("await cursor.asave(position)")
    async def asave(self, value: T) -> None:
        memo = self._memo()
        await memo.arun(self._save, value, memo.open_transactions())
        memo.check_may_continue()

    def _save(self, value: T, transactions: list[Transaction]) -> Plan[None]:
        memo, saves = self._memo(), self._uncommitted
        memo.check_may_save()
        data, value = memo.stored(self._form, value)
        if self._items is not None:
            yield from self._items.before_save(value)
        if not transactions:
            yield from memo.write(self._entry, data)
            self._value = value
            saves.clear()
            return
        # The save is written only after the commit, but refresh the run's status now. If the run has lost its lease or
        # was cancelled, `save` then raises inside the transaction, which rolls it back.
        yield from memo.ask()
        if saves and saves[-1].transactions == transactions:
            saves.pop()
        saves.append(_Uncommitted(transactions, value, data))
        for transaction in transactions:
            transaction.listeners[self] = self._write_if_committed

    def _write_if_committed(self, ended: Transaction) -> None:
        memo, saves = self._memo(), self._uncommitted
        for index in reversed(range(len(saves) if ended.committed else 0)):
            if all(transaction.committed for transaction in saves[index].transactions):
                _, self._value, data = saves[index]
                del saves[: index + 1]
                with suppress(Suspended, Discard):  # don't interrupt the commit; the run ends at its next step or save
                    if ended.wait_for is None:
                        memo.run(memo.write, self._entry, data)
                    else:
                        ended.wait_for(memo.arun(memo.write, self._entry, data))
                return
