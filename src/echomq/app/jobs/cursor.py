"""`Cursor`: how far a loop has come. A save inside a database transaction counts only when that commits."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar

from echomq.app.jobs.checked_calls import checked
from echomq.app.jobs.retry_snooze_discard import Discard, Suspended
from echomq.app.jobs.yielding_job import warn_if_yielding
from echomq.app.payload.memo_values import words
from echomq.protocol.call import Plan

if TYPE_CHECKING:
    # Imported lazily: a program that only sends does not need them.
    from echomq.app.jobs.memo import Memo
    from echomq.app.jobs.transactions import Transaction

T = TypeVar("T")


class Cursor(Generic[T]):
    """How far a loop has come, as `current_job().cursor(...)` returns it."""

    __slots__ = ()

    @property
    def value(self) -> T:
        """The last position saved in this run or an earlier one, unless it was rolled back. At first it is `start`."""
        raise NotImplementedError

    def save(self, value: T) -> None:
        """Record that all up to `value` is done. If the worker is stopping, the job goes on elsewhere from here.

        Inside a Django atomic block, or beside uncommitted writes of an injected SQLAlchemy session, the save counts
        only when that transaction commits, and the job does not leave a stopping worker here.
        """
        raise NotImplementedError

    async def asave(self, value: T) -> None:
        """Async version of `save`."""
        raise NotImplementedError


class _Uncommitted(NamedTuple, Generic[T]):
    """A save that waits for the transactions which were open around it."""

    transactions: list[Transaction]
    value: T
    data: bytes


class MemoCursor(Cursor[T]):
    """A cursor in a job's memo."""

    __slots__ = ("_entry", "_form", "_memo_of_run", "_mq", "_uncommitted", "_value", "_was_saved")

    def __init__(self, memo: Memo, entry: str, start: T) -> None:
        memo.check_room(entry)
        self._memo_of_run, self._mq, self._entry = memo, memo.mq, entry
        self._form = memo.cursor_form(entry, start)
        self._value: T = memo.restored(entry, self._form) if entry in memo.entries else start
        self._uncommitted: list[_Uncommitted[T]] = []
        self._was_saved = False

    def __repr__(self) -> str:
        return f"<{words(self._entry)}>"

    def _memo(self) -> Memo:
        return self._memo_of_run

    @property
    def value(self) -> T:
        saves = self._uncommitted
        while saves and any(each.committed is False for each in saves[-1].transactions):
            saves.pop()
        return saves[-1].value if saves else self._value

    @value.setter
    def value(self, _: T) -> None:
        raise AttributeError(f"{words(self._entry)} takes no assignment: write cursor.save(cursor.value + 1)")

    @checked("cursor.save(position)")
    def save(self, value: T) -> None:
        memo = self._memo()
        memo.run(self._save, value, memo.open_transactions())
        memo.check_may_go_on()

    @checked("await cursor.asave(position)")
    async def asave(self, value: T) -> None:
        memo = self._memo()
        await memo.arun(self._save, value, memo.open_transactions())
        memo.check_may_go_on()

    def _save(self, value: T, transactions: list[Transaction]) -> Plan[None]:
        memo, saves = self._memo(), self._uncommitted
        memo.check_may_save()
        data, value = memo.stored(self._form, value)
        if self._was_saved:
            warn_if_yielding(memo.id)
        self._was_saved = True
        if not transactions:
            yield from memo.write(self._entry, data)
            self._value = value
            saves.clear()
            return
        yield from memo.ask()  # so that a run which has lost its job, or is cancelled, rolls back
        if saves and saves[-1].transactions == transactions:
            saves.pop()
        saves.append(_Uncommitted(transactions, value, data))
        for each in transactions:
            each.listeners[self] = self._write_if_committed

    def _write_if_committed(self, ended: Transaction) -> None:
        memo, saves = self._memo(), self._uncommitted
        for index in reversed(range(len(saves) if ended.committed else 0)):
            if all(each.committed for each in saves[index].transactions):
                _, self._value, data = saves[index]
                del saves[: index + 1]
                with suppress(Suspended, Discard):  # the commit has to go on; the run ends at its next step or save
                    if ended.wait_for is None:
                        memo.run(memo.write, self._entry, data)
                    else:
                        ended.wait_for(memo.arun(memo.write, self._entry, data))
                return
