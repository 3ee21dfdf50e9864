"""Divides many schedules that have the same due time among the workers.

Usually a worker reads the oldest due schedules, so all workers race for the same ones. If over 200 have the same due
time, each worker reads them from random places instead. This is done only within one due time, because the runs of
different times must stay in order, as in an ordered lane.

For firing the schedules, see `schedule_runner.py`.
"""

from __future__ import annotations

from random import SystemRandom
from typing import Final

from echomq.protocol.verbs import cron
from echomq.protocol.verbs.cron import CronDue
from echomq.runtime.schedule_firing.prepared_fires import PER_CALL
from echomq.wire import AsyncConnector

PER_TURN: Final = 200
"""How many schedules a worker takes at once. If no more are left, it fires them in the order of their names."""


class SimultaneousSchedules:
    """Finds and reads one queue's schedules that are due at the same time."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._span = (0, 0)
        self._count = 0

    @property
    def are_found(self) -> bool:
        """Whether `take` has schedules to read."""
        return self._count > PER_TURN

    async def find(self, conn: AsyncConnector, due_ms: int) -> bool:
        """Count the schedules that are due at `due_ms`, and return whether there are enough to divide."""
        span = (due_ms - 1, due_ms)
        count, _ = await conn.run(cron.coming(self._queue, *span, skip=0, limit=0))
        self._span, self._count = span, count
        return self.are_found

    async def take(self, conn: AsyncConnector) -> list[CronDue]:
        """Read some of the schedules that `find` has counted, from a random place. The next turn needs a new `find`."""
        if not self.are_found:
            return []
        first, self._count = SystemRandom().randrange(self._count - PER_TURN + 1), 0
        skips = range(first, first + PER_TURN, PER_CALL)
        dues: list[CronDue] = []
        for page in await conn.run_many([cron.coming(self._queue, *self._span, skip=n, limit=PER_CALL) for n in skips]):
            if not isinstance(page, tuple):
                raise page
            dues += page[1]
        return dues
