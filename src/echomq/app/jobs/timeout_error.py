"""The option `timeout_error`: the classes that a timeout may raise in a function, and the error that the attempt gets.

`worker/inside_job_process/interrupter.py` raises the exception.
"""

from __future__ import annotations

from typing import cast

from echomq.app.errors import JobDefinitionError
from echomq.app.jobs.retry_snooze_discard import Instruction, Suspended
from echomq.identity.errors import EchoMQError


class TimeLimitExceeded(BaseException):
    """Raised in a job's function at its timeout, if the job has `cleanup` and no other `timeout_error`.

    It is not an `Exception`, so libraries don't mistake it for an error of their own. If it leaves the function, the
    attempt fails with a `TimeoutError`.
    """


def checked_timeout_error(given: object) -> type[BaseException]:
    """Return the option's value. Raises `JobDefinitionError` unless a timeout can raise that class."""
    import asyncio  # imported lazily: a blocking sender starts faster without these
    from concurrent import futures

    if not isinstance(given, type) or not issubclass(given, BaseException):
        raise JobDefinitionError(
            f"timeout_error must be an exception class, such as echomq.TimeLimitExceeded, not {given!r:.200}"
        )
    ours = Instruction, Suspended, EchoMQError
    exits = SystemExit, KeyboardInterrupt, GeneratorExit, StopIteration, StopAsyncIteration
    if given is BaseException or issubclass(given, (*ours, *exits, asyncio.CancelledError, futures.CancelledError)):
        raise JobDefinitionError(
            f"timeout_error cannot be {given.__qualname__}, which means something else to a worker: use "
            "echomq.TimeLimitExceeded, or your own subclass of Exception"
        )
    try:
        given("not done after 1 ms")
    except Exception as error:
        raise JobDefinitionError(
            f"timeout_error must be a class that takes one text, but {given.__qualname__}(text) raised {error!r:.200}"
        ) from error
    return given


def attempt_error(raised: BaseException, timeout_error: type[BaseException] | None, text: str = "") -> BaseException:
    """Return the error with which an attempt fails if `raised` leaves its function.

    That is `raised` itself, unless it is the job's `timeout_error` and no `Exception`. Hooks and dependencies would
    miss such an error, so they get a `TimeoutError` with the same traceback, and with `text` if that is given.
    """
    if timeout_error is None or issubclass(timeout_error, Exception):
        return raised
    kind = type(raised)  # not isinstance(): an exception can override `__class__`
    if issubclass(kind, timeout_error):
        return TimeoutError(text or str(raised)).with_traceback(raised.__traceback__)
    if kind is BaseExceptionGroup and cast("BaseExceptionGroup", raised).subgroup(timeout_error):
        timeout = TimeoutError(text or str(raised))
        timeout.__cause__ = raised  # a task group has wrapped the exception
        return timeout
    return raised
