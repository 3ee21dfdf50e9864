"""Divides many schedules that have the same due time among the workers.

Usually a worker reads the oldest due schedules, so all workers race for the same ones. If over 200 have the same due
time, each worker reads them from random places instead. This is done only within one due time, because the runs of
different times must stay in order, as in an ordered lane.

For firing the schedules, see `schedule_runner.py`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from random import SystemRandom
from time import monotonic
from typing import Final

from echomq.protocol.verbs import cron
from echomq.protocol.verbs.cron import CronDue
from echomq.wire import AsyncConnector

MAX_IN_ORDER: Final = 200
"""Up to this many schedules with the same due time are fired in the order of their names."""

_PER_PAGE: Final = 40
"""A worker with the default concurrency can start about 30 short jobs for each page.

With smaller pages its claims would often find the queue empty, which costs the server more.
"""

_PAGES_PER_TURN: Final = MAX_IN_ORDER // _PER_PAGE
_PAGE_S: Final = 0.04
"""How long reading and firing a page should take at most.

Reading one page at a time lets jobs start between the pages. But busy jobs or a distant server then slow the firing
down, until runs count as missed. So more pages are read at once if a read and its firing took longer than this.
"""


class SimultaneousSchedules:
    """Finds and reads one queue's schedules that are due at the same time."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._span = (0, 0)
        self._count = 0
        self._pages_per_read = 1

    @property
    def are_found(self) -> bool:
        """Whether `read_some` has schedules to read."""
        return self._count > MAX_IN_ORDER

    async def find(self, conn: AsyncConnector, due_ms: int) -> bool:
        """Count the schedules that are due at `due_ms`, and return whether there are enough to divide."""
        span = (due_ms - 1, due_ms)
        count, _ = await conn.run(cron.coming(self._queue, *span, skip=0, limit=0))
        self._span, self._count = span, count
        return self.are_found

    async def read_some(self, conn: AsyncConnector) -> AsyncIterator[list[CronDue]]:
        """Yield about 200 of the schedules that `find` has counted, in parts. Fire each part before taking the next."""
        span, count, pages_read = self._span, self._count, 0
        self._count = 0
        while count > MAX_IN_ORDER and pages_read < _PAGES_PER_TURN:
            began, size = monotonic(), self._pages_per_read * _PER_PAGE
            first = SystemRandom().randrange(count - size + 1)
            skips = range(first, first + size, _PER_PAGE)
            dues: list[CronDue] = []
            for page in await conn.run_many([cron.coming(self._queue, *span, skip=n, limit=_PER_PAGE) for n in skips]):
                if not isinstance(page, tuple):
                    raise page
                count = page[0] - size
                dues += page[1]
            yield dues
            pages_read += self._pages_per_read
            self._pages_per_read = min(1 + int((monotonic() - began) / _PAGE_S), _PAGES_PER_TURN)
