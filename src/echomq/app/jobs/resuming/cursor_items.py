"""Notices that a generator job has resumed from a cursor without the items that it yielded before that position.

A job's result has only the items of its last run. So the first saves of a cursor that follow new items also record a
*mark* in the memo: the number of items since the cursor was opened, and their checksum (protocol §15). A run that
resumes from the cursor must have yielded those items again before it moves the cursor, or before it ends.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final
from zlib import crc32

from echomq.app.jobs.yielding_job import YieldingJob, yielding_job
from echomq.app.payload.json_values import is_equal
from echomq.app.payload.memo_values import MemoValue, words
from echomq.app.payload.return_values import without_unset
from echomq.protocol.call import Plan
from echomq.protocol.verbs.memo import OWN_PREFIX

if TYPE_CHECKING:
    from echomq.app.jobs.resuming.memo import Memo

_MARKS: Final = 2
"""The first mark alone is not enough, because it may cover only a heading that every run yields."""


class CursorItems:
    """The items that a run has yielded since it opened the cursor `entry`."""

    def __init__(self, job: YieldingJob, memo: Memo, entry: str, form: MemoValue) -> None:
        self._name = words(entry)
        self._items, self._items_form, self._memo = job.items, job.form, memo
        self._start = self._at_last_move = len(job.items)
        self._at_first_move: int | None = None
        # This is a copy of the position, since the job may change `cursor.value` in place.
        self._resumed_at = memo.restored(entry, form) if entry in memo.entries else object()
        # A mark passes through the codec, because a short item could be guessed from its checksum.
        self._form = MemoValue(f"the items before {self._name}", tuple[int, int], memo.mq.codecs, sys.maxsize)
        names = [f"{OWN_PREFIX}yielded:{number}:{entry}" for number in range(_MARKS)]
        recorded = [name for name in names if name in memo.entries and entry in memo.entries]
        self._marks: list[tuple[int, int]] = [memo.restored(name, self._form) for name in recorded]
        self._unwritten = names[len(recorded) :]

    def before_save(self, position: object) -> Plan[None]:
        """Note that the cursor is about to be saved, and write a mark if one is due."""
        if self._at_first_move is None and is_equal(position, self._resumed_at):
            return
        count = len(self._items)
        if self._unwritten and count > self._at_last_move:
            mark = self._mark_of(self._items[self._start :])
            yield from self._memo.write(self._unwritten[0], self._form.stored(mark)[0])
            del self._unwritten[0]
        self._at_last_move = count
        if self._at_first_move is None:
            self._at_first_move = count

    def why_incomplete(self) -> str | None:
        """Explain that the run, which has ended, lacks items from before the cursor's position, if it does."""
        repeated = self._items[self._start : self._at_first_move]
        if len(self._marks) == 1 and repeated and self._at_first_move is None:
            # The cursor is not a loop's. It has recorded an answer, which the job may repeat in other pieces.
            return None
        if all(self._mark_of(repeated[: mark[0]]) == mark for mark in self._marks):
            return None
        return (
            f"the job resumed from {self._name}, and did not repeat the items from before that position; yield them "
            "again first, or yield the values of steps"
        )

    def _mark_of(self, items: list[object]) -> tuple[int, int]:
        return len(items), crc32(without_unset(self._items_form.encoded(items)))


def items_of_cursor(memo: Memo, entry: str, form: MemoValue) -> CursorItems | None:
    """Begin to follow a cursor that a job has just opened. Return None if the job is not a generator."""
    if (job := yielding_job.get()) is None or job.id != memo.id:
        return None
    items = CursorItems(job, memo, entry, form)
    job.checks.append(items.why_incomplete)
    return items
