"""One run of a job: calls its function and turns the return value or exception into an outcome."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from types import CoroutineType
from typing import Any, Final, cast

from msgspec import structs

from echomq.app.jobs.deciding_error import deciding_error
from echomq.app.jobs.job_context import ContextSource, JobContext, afinish_steps, check_return
from echomq.app.jobs.resuming.memo import Memo
from echomq.app.jobs.resuming.memo_state import MemoState
from echomq.app.jobs.resuming.transactions import WatchedSession
from echomq.app.jobs.retry_snooze_discard import Discard, Suspended
from echomq.app.jobs.returned_values import afinished, finished
from echomq.app.payload.encoding import Envelope, decode
from echomq.helpers.callables import is_awaitable
from echomq.helpers.loaded_modules import loaded
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import CancelToken, current
from echomq.runtime.outcomes import DONE, Bury, Done, Outcome, Retry, is_last_attempt
from echomq.worker.execution import timeouts
from echomq.worker.execution.callback_jobs import CallbackFactory
from echomq.worker.execution.child_results import CallArguments
from echomq.worker.execution.job_log import LogEntry
from echomq.worker.execution.middleware_runner import MiddlewareRunner
from echomq.worker.execution.retry_decision import outcome_of_error
from echomq.worker.execution.returned_coroutines import unless_cancelled

log: Final = logging.getLogger("echomq.worker")

_creating_memo: Final = threading.Lock()


async def _cancelled_by_worker() -> bool:
    """Return whether the worker cancelled this coroutine, as opposed to the job's own code."""
    task = asyncio.current_task()
    if task is None or not task.cancelling():
        return False
    active = current.get(None)
    if not isinstance(active, ActiveJob):
        return True
    with suppress(asyncio.CancelledError):  # a cancel scope of anyio cancels every `await` until it is left
        await asyncio.sleep(0)  # if all tasks were cancelled at once, let the worker notice first
    return active.interrupted


@lru_cache(maxsize=1_024)
def _done_without_result(ttl_ms: int) -> Done:
    return Done(b"", ttl_ms) if ttl_ms else DONE


class Run(LogEntry, ContextSource, eq=False, kw_only=True):
    """One call of a job's function.

    The cancel token and the context refer to the run, but never the other way round. Without a cycle, a finished job is
    freed at once and leaves no work for the garbage collector.
    """

    queue: str
    worker: str | None
    lifespan_state: Mapping[str, object]
    timeout_ms: int | None
    """The timeout that the job was sent with, or else the job's default."""
    callback_factory: CallbackFactory | None
    """Builds the job's callbacks. None if the run's outcome needs no callbacks."""
    state: dict[str, object] | None = None
    """`JobContext.state`, created on first use."""
    memo_state: MemoState | None = None
    """The state of the job's memo, created at the job's first step, cursor or wait."""
    sessions: Sequence[WatchedSession] = ()
    """The SQLAlchemy sessions among the job's dependencies."""
    call: CallArguments | None = None
    """The arguments of the job's function, excluding dependencies."""

    @property
    def function(self) -> Callable[..., Any]:
        return self.job.function

    def begin(self, active: ActiveJob | None) -> None:
        """Start the timer, and attach the run to its job, so that it is logged and counted."""
        self.began = time.perf_counter()
        if active is not None:
            active.run = self

    def as_sent(self) -> Envelope:
        """Decode the envelope again. The lists and dicts in `envelope` go to user code, which may change them."""
        return structs.replace(decode(self.claimed.payload), job=self.job.name)

    def context(self, token: CancelToken | None) -> JobContext:
        """See `ContextSource`."""
        if self.state is None:
            self.state = dict(self.lifespan_state)
        job = self.job
        return JobContext(
            job.mq, self.queue, self.claimed, self.envelope, token, self.state, job.defaults, self.worker, self
        )

    def memo(self, token: CancelToken | None) -> Memo:
        """See `ContextSource`."""
        if self.memo_state is None:
            with _creating_memo:
                self.memo_state = self.memo_state or MemoState(self.claimed.id, self.began)
        active = token if isinstance(token, ActiveJob) and token.run is self else None
        return Memo(self.job.mq, self.queue, self.claimed, active, self.memo_state, self.sessions)

    def used_memo(self) -> MemoState | None:
        """See `ContextSource`."""
        return self.memo_state

    def arguments(self) -> CallArguments:
        """See `ContextSource`."""
        (args, kwargs), count = self.call or ((), {}), len(self.envelope.args)
        # The function receives as many arguments as possible by position, including some that were sent by keyword.
        named = {self.job.arguments.name_of(place): args[place] for place in range(count, len(args))}
        return args[:count], named | kwargs

    def internal_log_fields(self) -> dict[str, object]:
        """See `ContextSource`."""
        claimed, name = self.claimed, self.envelope.job
        return {"job_id": claimed.id, "job_name": name, "queue": self.queue, "attempt": claimed.failures + 1}

    def note_dependencies(self, values: Collection[object]) -> None:
        """See `ContextSource`."""
        # Without this module the app has no sessions, and SQLAlchemy may not be installed.
        if loaded("sqlalchemy.orm", "Session", "SessionTransaction", "scoped_session"):
            from echomq.app.jobs.resuming.session_writes import watch

            self.sessions = [found for value in values if (found := watch(value)) is not None]

    def real_error(self, error: BaseException) -> BaseException:
        """Return the exception that the run ends with, given that its function raised `error`."""
        return error if self.memo_state is None else self.memo_state.real_error(error)

    async def run_async(  # noqa: C901  (every coroutine job runs through here, and a helper would add a call)
        self,
        active: ActiveJob | None,
        context: JobContext | None,
        middleware: MiddlewareRunner | None,
        function: Callable[..., Any],
        args: tuple[object, ...],
        kwargs: dict[str, object],
    ) -> Outcome:
        """Call and await `function` inside the job's middleware and timeout, and return the outcome.

        `context` may be None only if the job has neither middleware nor a timeout.
        """
        limit, self.call = None, self.call or (args, kwargs)
        if active is not None:
            active.has_started = True
        if context is not None:
            context.enter(self.timeout_ms)
            if self.timeout_ms is not None:
                limit = timeouts.Limit(context, self.timeout_ms, active, self.timed_out)
                limit.start()  # a `with` block would add two calls to every job without a timeout
        try:
            try:
                value = await (
                    function(*args, **kwargs) if middleware is None else middleware.call(function, args, kwargs)
                )
                if value is not None and type(value := finished(value)) is CoroutineType:
                    value = await afinished(cast("object", value))
                if self.memo_state is not None or (limit is not None and limit.expired):
                    check_return(context or self.context(active))
            except BaseException as error:
                try:
                    if self.memo_state is not None:
                        await afinish_steps(context or self.context(active), error)
                finally:
                    if limit is not None:
                        limit.stop(error)
                raise
        except asyncio.CancelledError as error:
            return await self._cancelled(middleware, error)
        except BaseException as error:  # noqa: BLE001  (also SystemExit, KeyboardInterrupt: signals go elsewhere)
            if context is not None and limit is not None and limit.expired:
                return await self._fail_and_leave(middleware, timeouts.coroutine_error(context, error))
            return await self._fail_and_leave(middleware, self.real_error(error))
        if limit is not None:
            limit.stop(None)
        outcome = self.returned(value)
        if middleware is not None and (raised := await middleware.leave(value, None)) is not None:
            return await self._raised(raised)
        return outcome

    async def _cancelled(self, middleware: MiddlewareRunner | None, error: asyncio.CancelledError) -> Outcome:
        """Fail a job that has cancelled itself. If the worker has cancelled it, leave the outcome to the worker."""
        if not await _cancelled_by_worker():
            return await self._fail_and_leave(middleware, self.real_error(error))
        if middleware is not None:
            raised = await middleware.leave(None, error)
            # In eager mode, a middleware's cancel scope can be told from the caller's cancellation only after its exit.
            if not await _cancelled_by_worker():
                return self.failed(raised or error)
        raise error

    async def _fail_and_leave(self, middleware: MiddlewareRunner | None, error: BaseException) -> Outcome:
        outcome = self.failed(error)
        if middleware is not None and (raised := await middleware.leave(None, error)) is not None:
            return await self._raised(raised)
        return outcome

    def returned(self, value: object) -> Outcome:
        if self.took_s is None:
            self.took_s = time.perf_counter() - self.began
        ttl_ms = self.envelope.result_ttl_ms
        if ttl_ms is None:
            ttl_ms = self.job.defaults.result_ttl_ms
        done = _done_without_result(ttl_ms) if value is None else Done(self.job.returns.encoded(value), ttl_ms)
        return done if self.callback_factory is None else self.ended(done)

    async def _raised(self, error: BaseException) -> Outcome:
        # Check the type, because an exception can override `__class__`.
        if issubclass(type(error), asyncio.CancelledError) and await _cancelled_by_worker():
            raise error
        return self.failed(error)

    def ended(self, outcome: Outcome) -> Outcome:
        """Finish the run, and return its outcome with the job's callbacks attached."""
        self.stop_timer()
        if self.callback_factory is not None:
            try:
                return self.callback_factory.attach(outcome, self.job, self.queue, self.claimed, self.as_sent())
            except Exception:
                log.exception("job %s: could not create its callbacks", self.claimed.id)
        return outcome

    def failed(self, error: BaseException) -> Outcome:
        self.stop_timer()
        state = self.memo_state
        if state is not None and state.death is not None and type(error) is not Discard:
            error = Discard(state.death)  # the job stays dead, even if its cleanup then timed out
        ending = None if state is None else state.ending
        if isinstance(ending, Outcome) and type(deciding_error(error, self.job.defaults)) is Suspended:
            return ending
        outcome = outcome_of_error(error, self.job, self.claimed, self.envelope)
        if state is not None and isinstance(outcome, Retry | Bury):
            outcome = replace(outcome, internal_step=state.failed_step(error))
        is_retried = isinstance(outcome, Retry) and not is_last_attempt(self.claimed.failures, outcome.max_attempts)
        if is_retried and state is not None:
            state.warn_of_cleanups()
        return self.ended(outcome)

    def timed_out(self, context: JobContext, what_became_of_it: str) -> Outcome:
        """Fail a run that was still running when its timeout expired."""
        return self.failed(TimeoutError(f"not done after {context.limit_ms} ms; {what_became_of_it}"))


class ThreadRun:
    """A run of a plain function."""

    __slots__ = ("_active", "_context", "_middleware", "_run", "function")

    def __init__(
        self, run: Run, active: ActiveJob | None, context: JobContext, middleware: MiddlewareRunner | None
    ) -> None:
        self._run = run
        self._active = active
        self._context = context
        self._middleware = middleware
        self.function: Callable[..., Any] = run.job.function

    def timed_out(self) -> Outcome:
        self._context.leave(outlasted=True)
        return self._run.timed_out(self._context, timeouts.STILL_IN_THREAD)

    def run_in_thread(self, args: tuple[object, ...], kwargs: dict[str, object]) -> object:
        """Call a plain function in the job's thread.

        If it returns an awaitable and the job has no middleware, return a coroutine for the event loop to await.
        """
        run, active, middleware = self._run, self._active, self._middleware
        run.start_timer()
        run.call = args, kwargs
        self._context.enter(run.timeout_ms)
        try:
            if middleware is not None:
                value = middleware.call_in_thread(self.function, args, kwargs, active)
            elif (value := self.function(*args, **kwargs)) is not None and is_awaitable(value := finished(value)):
                return run.run_async(active, self._context, None, unless_cancelled, (value, active), {})
            if run.memo_state is not None:
                run.memo_state.check_return()
        except BaseException as error:  # also SystemExit, which in a job is the job's failure
            if run.memo_state is not None:
                run.memo_state.finish_steps()
            if middleware and active and active.interrupted and issubclass(type(error), asyncio.CancelledError):
                middleware.leave_in_thread(None, error)
                raise  # the worker has cancelled the awaitable, and decides the outcome
            return self._end(None, run.real_error(error))
        return self._end(value, None)

    def _end(self, value: object, error: BaseException | None) -> Outcome:
        outcome = self._run.returned(value) if error is None else self._run.failed(error)
        raised = None if self._middleware is None else self._middleware.leave_in_thread(value, error)
        return outcome if raised is None else self._run.failed(raised)
