"""`mq.clock`: fast-forwards scheduled jobs and schedules in a test (docs/testing.md)."""

from __future__ import annotations

from datetime import timedelta
from typing import Protocol, Unpack

from echomq.app.client.client import Client
from echomq.app.time_arguments import Seconds, SpanDict, duration, nonnegative_ms
from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.verbs.for_tests import MAX_SHIFT_MS, MovedTimes, keys_with_windows, make_due


class TestedQueues(Protocol):
    """The interface through which `Clock` reaches a running test's queues."""

    @property
    def mq(self) -> Client: ...

    def queues(self) -> Plan[tuple[str, ...]]: ...


class Clock:
    """Fast-forwards time on a test's server. It is `mq.clock`.

    A server's clock cannot be set, so this moves the due times of scheduled jobs and schedules earlier instead. It does
    the same with the times at which lanes' rate limits and pauses end. The scheduled times of a schedule's runs keep
    their values: they refer to the test's clock, which is `ahead` of the server's.
    """

    def __init__(self, trial: TestedQueues) -> None:
        self._mq = trial.mq
        self._queues = trial.queues
        self._ahead_ms = 0
        self._moving = False

    def __repr__(self) -> str:
        return f"<clock of a test, {self.ahead} ahead>"

    @property
    def ahead(self) -> timedelta:
        """How far the clock has been advanced in total."""
        return timedelta(milliseconds=self._ahead_ms)

    def ahead_ms(self) -> int | None:
        """Return `ahead` in ms, or None during an advance. Used by the code that fires schedules."""
        return None if self._moving else self._ahead_ms

    def advance(self, span: Seconds | None = None, /, **parts: Unpack[SpanDict]) -> MovedTimes:
        """Advance by seconds, a `timedelta` or keywords like `hours=1`. Return how many jobs and schedules were moved.

        No job runs until you drain. Raises `InvalidInputError` if the duration is negative, or the total exceeds twenty
        years.
        """
        more_ms = self._span_ms(span, parts)
        self._mq.warn_on_a_loop("advance")
        try:
            return self._mq.run(self._advance(more_ms))
        finally:
            self._moving = False

    async def aadvance(self, span: Seconds | None = None, /, **parts: Unpack[SpanDict]) -> MovedTimes:
        """Async version of `advance`."""
        more_ms = self._span_ms(span, parts)
        try:
            return await self._mq.arun(self._advance(more_ms))
        finally:
            self._moving = False

    def _span_ms(self, span: Seconds | None, parts: SpanDict) -> int:
        more_ms = nonnegative_ms("advance", duration("advance", span, parts))
        if self._ahead_ms + more_ms > MAX_SHIFT_MS:
            raise InvalidInputError(
                f"the test clock is already {self.ahead} ahead, and advance() by another "
                f"{timedelta(milliseconds=more_ms)} would exceed the limit of 20 years"
            )
        return more_ms

    def _advance(self, more_ms: int) -> Plan[MovedTimes]:
        jobs = recurrences = 0
        queues: tuple[str, ...] = (yield from self._queues()) if more_ms else ()
        self._moving = True
        for queue in queues:
            held = yield from keys_with_windows(queue)
            moved: MovedTimes = yield make_due(queue, more_ms, held)
            jobs += moved.jobs
            recurrences += moved.recurrences
        self._ahead_ms += more_ms
        return MovedTimes(jobs, recurrences)
