"""The methods of `current_job()` for jobs that resume: `step`, `cursor`, `sleep`, `receive` and `gather`."""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, Unpack, cast, overload

from echomq.app.jobs.resuming.checked_calls import checked
from echomq.app.jobs.resuming.cursor import Cursor, MemoCursor
from echomq.app.jobs.resuming.step_types import close_unused, returned_by
from echomq.app.payload.memo_values import Signal, SignalValue, checked_signal, words
from echomq.app.time_arguments import Seconds, SpanDict, instant_ms, wait_ms
from echomq.helpers import interruptions
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import MAX_SPAN_MS

if TYPE_CHECKING:
    # These modules are imported lazily, because a program that only sends jobs does not need them.
    from echomq.app.jobs.flow import CallOrFlow
    from echomq.app.jobs.job_function import Bound
    from echomq.app.jobs.resuming.memo import Memo

P = ParamSpec("P")
T = TypeVar("T")


class Resumable:
    """The methods for resumable jobs. Such a job restarts from the top and skips the work it has already recorded."""

    __slots__ = ()

    def _memo(self) -> Memo:
        raise NotImplementedError

    @checked("job.step('bill', bill, 17), with a name first and then the function and its arguments")
    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call `function` and record what it returns. A later run of the job gets that value without the call.

        The value is stored like a result, according to the function's return annotation. An interrupted step runs
        again, so it must be safe to repeat. If the function raises, nothing is recorded. If it writes in a database
        transaction and leaves that open, the job is dead.

        Example:
            ```python
            from echomq import current_job
            from tasks import mq

            def charge(order: int) -> str:
                return f"receipt {order}"

            @mq.job
            def fulfil(order: int) -> str:
                return current_job().step("charge", charge, order)
            ```
        """
        memo, given = self._memo(), (*args, *kwargs.values())
        with memo.open_step(name, function) as entry:
            form = memo.form(entry, returned_by(function, given))
            if memo.must_ask(entry):
                memo.run(memo.ask, entry)
            if not memo.starts(entry, form):
                close_unused(function, given)
                return cast("T", memo.restored(entry, form))
            with memo.committing(entry), interruptions.Deferral(defers=False):
                value = function(*args, **kwargs)
            if inspect.iscoroutine(value):
                value.close()
                memo.die(f"{words(entry)} got a coroutine function: write await job.astep(...)")
            return cast("T", memo.run(memo.keep, entry, form, value))

    @checked("await job.astep('bill', bill, 17), with a name first and then the function and its arguments")
    async def astep(self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Async version of `step`. Several may run side by side."""
        memo, given = self._memo(), (*args, *kwargs.values())
        with memo.open_step(name, function) as entry:
            form = memo.form(entry, returned_by(function, given))
            if memo.must_ask(entry):
                await memo.arun(memo.ask, entry)
            if not memo.starts(entry, form):
                close_unused(function, given)
                return cast("T", memo.restored(entry, form))
            with memo.committing(entry):
                value: object = function(*args, **kwargs)
                # Accept a function that is not async, too. It has already done its work by now, so failing the job
                # would only repeat that work.
                if inspect.isawaitable(value):
                    value = await value
            return cast("T", await memo.arun(memo.keep, entry, form, value))

    @checked("job.cursor('users', 0), with a name and a starting value")
    def cursor(self, name: str, start: T) -> Cursor[T]:
        """Return a `Cursor` that holds a loop's saved position, or `start` if none was saved.

        The position has the type of `start`. If `start` is None, the position is plain JSON.
        """
        memo = self._memo()
        entry = memo.take("cursor", name)
        memo.run(memo.ask, entry)
        return MemoCursor(memo, entry, start)

    @checked("await job.acursor('users', 0), with a name and a starting value")
    async def acursor(self, name: str, start: T) -> Cursor[T]:
        """Async version of `cursor`."""
        memo = self._memo()
        entry = memo.take("cursor", name)
        await memo.arun(memo.ask, entry)
        return MemoCursor(memo, entry, start)

    @checked("job.sleep('trial', days=3), with a name first")
    def sleep(self, name: str, when: Seconds | datetime | None = None, /, **parts: Unpack[SpanDict]) -> None:
        """Continue after a duration or at an aware datetime, and free the worker: `job.sleep("trial", days=3)`."""
        memo, moment = self._memo(), _wake_time(name, when, parts)
        memo.wait(_take_wait(memo, "sleep", name), *moment)

    @checked("await job.asleep('trial', days=3), with a name first")
    async def asleep(self, name: str, when: Seconds | datetime | None = None, /, **parts: Unpack[SpanDict]) -> None:
        """Async version of `sleep`."""
        memo, moment = self._memo(), _wake_time(name, when, parts)
        memo.wait(await _atake_wait(memo, "sleep", name), *moment)

    @checked("job.receive(PAID, timeout=timedelta(days=7))")
    def receive(self, signal: Signal[T], *, timeout: Seconds) -> T | None:
        """Wait for a value sent with the job handle's `signal()`, and free the worker in the meantime.

        Returns None if no value has arrived after `timeout`; the job may then wait again. `math.inf` waits forever.
        """
        memo, limit_ms = self._memo(), _limit_ms(timeout)
        entry = _take_wait(memo, "signal", checked_signal(signal).name)
        return _value_of(memo, entry, signal) if memo.run(memo.receive, entry, limit_ms) else None

    @checked("await job.areceive(PAID, timeout=timedelta(days=7))")
    async def areceive(self, signal: Signal[T], *, timeout: Seconds) -> T | None:  # noqa: ASYNC109  (on the server)
        """Async version of `receive`."""
        memo, limit_ms = self._memo(), _limit_ms(timeout)
        entry = await _atake_wait(memo, "signal", checked_signal(signal).name)
        return _value_of(memo, entry, signal) if await memo.arun(memo.receive, entry, limit_ms) else None

    @overload
    def gather(self, name: str, calls: Iterable[Bound[T]]) -> list[T]: ...  # pyright: ignore[reportOverlappingOverload]
    @overload
    def gather(self, name: str, calls: Iterable[CallOrFlow[T]]) -> list[T | None]: ...

    @checked("job.gather('pack', [pack.s(1), pack.s(2)]), with a name and one list of calls")
    def gather(self, name: str, calls: Iterable[CallOrFlow[Any]]) -> list[Any]:
        """Send the calls as children and return their results in order, holding no worker meanwhile.

        A later run does not send them again, even if it lists the calls in another order. If a child dies so does this
        job, unless the call is wrapped in `may_fail`, whose result is then None.
        """
        from echomq.app.jobs.resuming.gather import Gather

        memo = self._memo()
        return memo.run(Gather(memo, _take_wait(memo, "gather", name), calls).results)

    @overload
    async def agather(self, name: str, calls: Iterable[Bound[T]]) -> list[T]: ...
    @overload
    async def agather(self, name: str, calls: Iterable[CallOrFlow[T]]) -> list[T | None]: ...

    @checked("await job.agather('pack', [pack.s(1), pack.s(2)]), with a name and one list of calls")
    async def agather(self, name: str, calls: Iterable[CallOrFlow[Any]]) -> list[Any]:
        """Async version of `gather`."""
        from echomq.app.jobs.resuming.gather import Gather

        memo = self._memo()
        return await memo.arun(Gather(memo, await _atake_wait(memo, "gather", name), calls).results)


def _take_wait(memo: Memo, kind: str, name: str) -> str:
    entry = memo.take(kind, name)
    memo.run(memo.load)
    memo.check_is_alone(entry)
    return entry


async def _atake_wait(memo: Memo, kind: str, name: str) -> str:
    entry = memo.take(kind, name)
    await memo.arun(memo.load)
    await asyncio.sleep(0)  # let newly created tasks start their steps, so that `check_is_alone` sees them
    memo.check_is_alone(entry)
    return entry


def _value_of(memo: Memo, entry: str, signal: Signal[T]) -> T:
    form = SignalValue(words(entry), signal.kind, memo.mq.codecs, memo.mq.max_payload)
    return cast("T", memo.restored(entry, form))


def _wake_time(name: str, when: Seconds | datetime | None, parts: SpanDict) -> tuple[int, int | None]:
    """Return `(delay_ms, None)` for a sleep with a duration, or `(0, at_ms)` for a sleep until a datetime."""
    if isinstance(when, datetime) and not parts:
        return 0, instant_ms("sleep", when)
    if when is None and not parts:
        raise InvalidInputError(f"sleep({name!r:.200}) needs a name and a time, as in sleep('trial', days=3)")
    return wait_ms("sleep", cast("Seconds | None", when), parts), None


def _limit_ms(timeout: Seconds) -> int:
    if cast("object", timeout) is None:
        raise InvalidInputError("receive needs a timeout: pass a duration, or math.inf to wait forever")
    return MAX_SPAN_MS if timeout == math.inf else wait_ms("timeout", timeout)
