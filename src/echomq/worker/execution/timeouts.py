"""Job timeouts: how the limit is set and extended, and the error that a job fails with when it runs over.

* A coroutine runs under a `Limit`, which cancels it. If it ignores the cancellation, it is abandoned.
* A job process is killed by `ProcessPool.run`. With `cleanup`, its function first gets its `timeout_error`.
* A thread cannot be stopped. The consumer times it (`InThread`) and fails the attempt while the function keeps running.

The timer that they share is in `runtime/consumer/deadlines.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from echomq.app.jobs.job_context import JobContext
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import CancelToken, current
from echomq.runtime.consumer.abandoned_tasks import UNWIND_S
from echomq.runtime.consumer.deadlines import Deadlines
from echomq.runtime.consumer.handler_runner import current_runner
from echomq.runtime.error_text import traceback_of
from echomq.runtime.outcomes import Outcome

STILL_IN_THREAD: Final = "its function still runs in its thread, which nothing can stop (process=True can)"


class Limit:
    """Like `asyncio.timeout`, but it reads the timeout from a job's context, where the job may extend it.

    If the task ignores the cancellation, the worker stops waiting for it, and settles the claimed job (`active`) with
    the outcome that `late` returns. That doesn't happen if `active` is None, as in a test's eager mode, where no worker
    awaits the task.
    """

    __slots__ = (
        "_active",
        "_began",
        "_cancelling",
        "_context",
        "_deadlines",
        "_late",
        "_ms",
        "_runner",
        "_task",
        "expired",
    )

    def __init__(
        self, context: JobContext, ms: int, active: ActiveJob | None, late: Callable[[JobContext, str], Outcome] | None
    ) -> None:
        task: Any = asyncio.current_task()
        loop, runner = task.get_loop(), None if active is None else current_runner.get(None)
        self._context, self._ms, self._active, self._late = context, ms, active, late
        self._task: asyncio.Task[object] = task
        self._runner = runner
        self._cancelling = 0
        self._began: float = loop.time()
        self._deadlines = Deadlines(loop) if runner is None else runner.deadlines
        self.expired = False

    def start(self, spent_s: float = 0.0) -> None:
        """Start the timer. `spent_s` seconds of the timeout have already elapsed."""
        self._began -= spent_s
        self._deadlines.watch(self, self._began + self._ms / 1_000, self._expire)

    def stop(self, error: BaseException | None) -> None:
        """Stop the timer. If `error` is the cancellation that this timeout caused, raise `TimeoutError` instead."""
        self._deadlines.drop(self)
        if not self.expired:
            return
        # The job's own code may have cancelled the task and caught that, which leaves the task's count too high. So ask
        # the worker whether it has cancelled the task too. Without a worker, count only from the timeout's expiry.
        was_cancelled_again = self._task.uncancel() > self._cancelling
        has_other_cause = was_cancelled_again if self._active is None else self._active.interrupted
        if type(error) is asyncio.CancelledError and not has_other_cause:
            raise TimeoutError from error

    def _expire(self) -> None:
        if (ms := self._context.limit_ms or 0) > self._ms:
            self._ms = ms
            self._deadlines.watch(self, self._began + ms / 1_000, self._expire)
            return
        self.expired, self._cancelling = True, self._task.cancelling()
        self._context.leave(outlasted=True)
        self._task.cancel()
        # Give the task `UNWIND_S` to end, counted from now, because a blocked loop may have delayed the cancellation.
        self._deadlines.watch(self, self._task.get_loop().time() + UNWIND_S, self._abandon)

    def _abandon(self) -> None:
        if self._runner and self._late and self._active and self._active.outcome is None:
            current.set(self._active)  # `_late` may call a user's retry policy, which may need the current job
            outcome = self._late(self._context, "its coroutine was cancelled and still runs")
            self._runner.abandon(self._active, outcome, "timeout")


def take_over_from_thread(context: JobContext, token: CancelToken) -> Limit | None:
    """Start a timeout for the coroutine that a plain job function returned, with the time that the job has left.

    The coroutine runs in the current task while the job's thread waits for it. The thread's own timeout is extended, so
    that it expires only if the task ignores its cancellation.
    """
    if context.limit_ms is None or context.deadline is None:
        return None
    token.granted_ms += round(UNWIND_S * 1_000)
    limit = Limit(context, context.limit_ms, None, None)
    limit.start(spent_s=context.limit_ms / 1_000 - (context.deadline - datetime.now(UTC)).total_seconds())
    return limit


def process_limit_s(timeout_ms: int | None, *, is_coroutine: bool) -> float | None:
    """Return the seconds after which a job's process is killed, if the job has a timeout."""
    if timeout_ms is None:
        return None
    return timeout_ms / 1_000 + (UNWIND_S if is_coroutine else 0.0)


def coroutine_error(context: JobContext, raised: BaseException) -> TimeoutError:
    """Return the error for a coroutine that timed out.

    The error's `__context__` shows where the coroutine was, or what it raised while being cancelled.
    """
    error = TimeoutError(f"not done after {context.limit_ms} ms").with_traceback(traceback_of(raised))
    error.__context__ = (raised.__cause__ or raised) if type(raised) is TimeoutError else raised
    return error
