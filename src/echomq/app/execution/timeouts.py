"""Job timeouts: how the limit is set and extended, and the error that a job fails with when it runs over.

* A coroutine runs inside an `asyncio.Timeout`, which cancels it. If it goes on regardless, it is abandoned.
* A job process is killed by `ProcessPool.run`.
* A thread cannot be stopped. The consumer times it (`InThread`) and fails the attempt while the function keeps running.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.retry_snooze_discard import Cancelled
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import current
from echomq.runtime.consumer.abandoned_tasks import UNWIND_S, abandon
from echomq.runtime.error_text import traceback_of
from echomq.runtime.outcomes import Outcome

_AFTER_S: Final = 0.01
"""How long after a timeout is due the watchdog looks at it."""


class Watchdog:
    """Abandons the current job with the outcome `late()`, if the block has not ended soon after `limit` expired."""

    __slots__ = ("_late", "_limit", "_timer")

    def __init__(self, limit: asyncio.Timeout, late: Callable[[], Outcome]) -> None:
        self._limit = limit
        self._late = late

    def __enter__(self) -> None:
        self._watch()

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        del self._timer  # it references the job's context

    def _watch(self) -> None:
        loop = asyncio.get_running_loop()
        if self._limit.expired():
            # Count from now: on a blocked loop the coroutine was cancelled late.
            self._timer: asyncio.Handle = loop.call_later(UNWIND_S, self._abandon)
        else:
            self._timer = loop.call_at((self._limit.when() or 0.0) + _AFTER_S, self._watch)

    def _abandon(self) -> None:
        active, give_up = current.get(None), abandon.get(None)
        if isinstance(active, ActiveJob) and active.outcome is None and give_up is not None:
            give_up(active, self._late(), "timeout")


def start_for_coroutine(context: JobContext, timeout_ms: int | None) -> asyncio.Timeout | None:
    """Enter the job's context, and return the timeout to await the coroutine in, if it has one."""
    limit = None if timeout_ms is None else asyncio.timeout(timeout_ms / 1_000)
    context.enter(timeout_ms, None if limit is None else _extender(limit))
    return limit


def start_for_process(context: JobContext, timeout_ms: int | None, *, is_coroutine: bool) -> float | None:
    """Enter the job's context, and return the seconds after which its process is killed, if it has a timeout."""
    context.enter(timeout_ms)
    if timeout_ms is None:
        return None
    return timeout_ms / 1_000 + (UNWIND_S if is_coroutine else 0.0)


def coroutine_error(context: JobContext, raised: BaseException) -> TimeoutError:
    """Return the error of a coroutine that timed out. Its context shows where it was, or what it raised meanwhile."""
    error = TimeoutError(f"not done after {context.limit_ms} ms").with_traceback(traceback_of(raised))
    error.__context__ = (raised.__cause__ or raised) if type(raised) is TimeoutError else raised
    return error


def _extender(limit: asyncio.Timeout) -> Callable[[int], None]:
    """Return a function that extends a coroutine's timeout from any thread."""
    loop = asyncio.get_running_loop()

    def reschedule(more_ms: int) -> None:
        with suppress(RuntimeError):  # the job has ended or timed out
            limit.reschedule((limit.when() or loop.time()) + more_ms / 1_000)

    def extend(more_ms: int) -> None:
        if limit.expired():
            raise Cancelled("its time is over")
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(reschedule, more_ms)

    return extend
