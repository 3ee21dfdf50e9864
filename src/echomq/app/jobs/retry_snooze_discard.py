"""Exceptions that a job raises or returns to choose its outcome: `Snooze`, `Retry`, `Discard` and `Cancel`."""

from __future__ import annotations

import sys
from datetime import timedelta
from typing import Final, Unpack, cast

from echomq.app.time_arguments import Seconds, SpanDict, wait_ms
from echomq.helpers.exception_groups import ControlFlow
from echomq.identity.errors import InvalidInputError
from echomq.times.milliseconds import format_duration


class Instruction(Exception, ControlFlow):  # noqa: N818  (an instruction, not an error)
    """Base class of the exceptions that a job raises to choose its outcome. Returning one has the same effect."""


class Suspended(ControlFlow):
    """Ends the current run when a job starts to wait, or reaches a step on a stopping worker. The job resumes later.

    Middleware sees it as the run's error, but it is not a failure. Catching it does not change the outcome.
    """


class Snooze(Instruction):
    """Raise this in a job to run it again later, without using up an attempt: `raise Snooze(minutes=5)`.

    Args:
        delay: Seconds or a `timedelta`, on the server's clock. Zero or less means now.
        **parts: The delay as `weeks`, `days`, `hours`, `minutes`, `seconds` and `milliseconds`, which add up.
    """

    def __init__(self, delay: Seconds | None = None, /, **parts: Unpack[SpanDict]) -> None:
        self.delay_ms = wait_ms("Snooze", delay, parts)
        super().__init__(f"again in {format_duration(self.delay_ms)}")


class Retry(Instruction):
    """Raise this in a job to fail the attempt and choose the delay: `raise Retry("the gateway is closed", minutes=5)`.

    It overrides `backoff`, `retry_on` and `discard_on`, but uses up an attempt: after the last one the job is dead.

    Args:
        reason: The error to log and store. Default: the exception being handled, if there is one.
        after: The delay, on the server's clock. Zero retries at once. Default: the job's `backoff`.
        **parts: The delay as `seconds`, `minutes` and so on, instead of `after`.
    """

    def __init__(
        self, reason: str | None = None, /, *, after: Seconds | None = None, **parts: Unpack[SpanDict]
    ) -> None:
        if after is not None and parts:
            raise InvalidInputError("Retry takes either after=timedelta(...) or keywords such as minutes=5, not both")
        self.delay_ms: int | None = None
        if after is not None:
            self.delay_ms = wait_ms("after", after)
        elif parts:
            self.delay_ms = wait_ms("Retry", None, parts)
        self.reason = None if reason is None else _reason("Retry", reason)
        super().__init__("the job asked for another attempt" if reason is None else reason)
        self.__context__ = sys.exception()  # `raise` would do this, but the job may return the instance

    @property
    def about(self) -> BaseException:
        """The exception to store: the one that led to this retry, unless a reason was given."""
        if self.reason is not None:
            return self
        return self.__cause__ or (None if self.__suppress_context__ else self.__context__) or self


class Discard(Instruction):
    """Raise this in a job that can never succeed: `raise Discard("no such customer")`.

    The job is dead at once. It calls `on_dead`, but not `on_failure`.

    Args:
        reason: Why the job cannot succeed. It is stored as the job's error, after the word `discarded`.
    """

    def __init__(self, reason: str, /) -> None:
        self.reason = _reason("Discard", reason)
        super().__init__(reason)


class Cancelled(Instruction):
    """Ends a job as cancelled. The job is dead at once, with no retry and no `on_dead` callback.

    `current_job().raise_if_cancelled()` raises it after a cancel request. A job can also cancel itself with `raise
    Cancel("the order is gone")`.

    Args:
        reason: Why the job is cancelled. It becomes part of the job's error.
    """

    def __init__(self, reason: str = "cancelled", /) -> None:
        self.reason = _reason("Cancelled", reason)
        super().__init__(reason)


Cancel: Final = Cancelled
"""An alias of `Cancelled` that reads better in a `raise`."""


def retry_in(error: BaseException) -> Retry | None:
    """Return `error` if it is a `Retry`. Avoids isinstance(), since an exception can override `__class__`."""
    return cast("Retry", error) if issubclass(type(error), Retry) else None


def _reason(class_name: str, reason: object) -> str:
    if not isinstance(reason, str):
        hint = "; write after=timedelta(...)" if isinstance(reason, timedelta) else ""
        if class_name == "Retry" and isinstance(reason, int | float):
            hint = f"; write after={reason!r}"
        raise InvalidInputError(
            f"the reason of {class_name} must be str, not {type(reason).__name__}: {reason!r:.200}{hint}"
        )
    return reason
