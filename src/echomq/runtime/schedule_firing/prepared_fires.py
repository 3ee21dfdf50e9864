"""Prepares the calls that fire schedules a few seconds early, so that only the server has work at the due time.

This is only an optimisation for queues with many schedules. A prepared call does nothing if it is sent early or its
schedule has changed, and any schedule that is skipped or dropped here is fired the usual way.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from echomq.protocol.call import Call
from echomq.protocol.verbs import cron
from echomq.protocol.verbs.cron import CronDue, CronFired
from echomq.wire import AsyncConnector

LEAD_MS: Final = 5_000
PER_CALL: Final = 25
"""How many schedules one call reads or fires, so that the server is never busy for 5 ms."""

_MIN_SCHEDULES: Final = 50
_MAX_PREPARED: Final = 5_000
_MAX_TEMPLATE_BYTES: Final = 2_000
_VALID_MS: Final = 1_000
"""How long after its due time a prepared call to fire a schedule may still be sent.

After that, the schedule's `catch_up` option may apply, which a prepared call does not take into account.
"""


class _Fire(NamedTuple):
    due_ms: int
    call: Call[CronFired]


class PreparedFires:
    """One queue's prepared calls to fire schedules, earliest first.

    `build` returns the call that fires a schedule on time, or None.
    """

    def __init__(self, queue: str, build: Callable[[CronDue], Call[Any] | None]) -> None:
        self._queue = queue
        self._build = build
        self._fires: deque[_Fire] = deque()
        self._span = (0, 0)
        self._pages: deque[int] = deque()
        """The offsets of the pages of schedules that have yet to be read, among those due in the time range `_span`."""

    async def step(self, conn: AsyncConnector, now_ms: int) -> bool:
        """Prepare some of the schedules that are due within `LEAD_MS`, and return whether there are more."""
        self._drop_late(now_ms)
        if not self._pages or self._span[1] <= now_ms:
            await self._next_span(conn, now_ms)
        else:
            _, page = await conn.run(cron.coming(self._queue, *self._span, skip=self._pages.popleft(), limit=PER_CALL))
            for due in filter(_can_prepare, page):
                if (call := self._build(due)) is not None and cron.count_occurrences(call) == 1:
                    insort(self._fires, _Fire(due.due_ms, call), key=lambda fire: fire.due_ms)
        return bool(self._pages)

    async def _next_span(self, conn: AsyncConnector, now_ms: int) -> None:
        after_ms = max(self._span[1], now_ms)
        if after_ms > now_ms + 2 * LEAD_MS:  # the clock went back
            after_ms = now_ms
            self._fires.clear()
        span = (after_ms, now_ms + LEAD_MS)
        total, _ = await conn.run(cron.coming(self._queue, *span, skip=0, limit=0))
        count = min(total, _MAX_PREPARED - len(self._fires)) if total >= _MIN_SCHEDULES else 0
        self._span, self._pages = span, deque(range(0, count, PER_CALL))

    def is_due(self, now_ms: int) -> bool:
        """Return whether any prepared call is due."""
        return bool(self._fires) and self._fires[0].due_ms <= now_ms

    def take(self, now_ms: int) -> Iterator[list[Call[CronFired]]]:
        """Remove the prepared calls that are due, and yield them in batches."""
        self._drop_late(now_ms)
        fires = self._fires
        while batch := [fires.popleft().call for _ in range(PER_CALL) if fires and fires[0].due_ms <= now_ms]:
            yield batch

    def _drop_late(self, now_ms: int) -> None:
        while self._fires and self._fires[0].due_ms + _VALID_MS <= now_ms:
            self._fires.popleft()


def _can_prepare(due: CronDue) -> bool:
    """Whether the call that fires this schedule can be built in advance.

    The schedule's payload must be small, and it must not be due again within `_VALID_MS`.
    """
    found = due.entry.definition
    return (
        found is not None and len(found.template) <= _MAX_TEMPLATE_BYTES and (found.every_ms or _VALID_MS) >= _VALID_MS
    )
