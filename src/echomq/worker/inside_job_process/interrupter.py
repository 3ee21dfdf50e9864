"""Raises a timeout or a cancel in the function of a job with `cleanup`, in the main thread of its job process.

The worker's side is `child_processes/cleanup.py`. `helpers/interruptions.py` says where the exception may be raised.
"""

from __future__ import annotations

import signal
import threading
import time
from _thread import interrupt_main
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from echomq._system import system
from echomq.app.jobs.decorator_options import JobOptions
from echomq.app.jobs.retry_snooze_discard import Cancelled
from echomq.app.jobs.returned_values import finished
from echomq.app.jobs.timeout_error import attempt_error
from echomq.helpers import interruptions
from echomq.helpers.exception_groups import leaves_of
from echomq.runtime.cancellation import HANDED_BACK, CancelToken
from echomq.runtime.consumer import shutdown
from echomq.worker.execution import django_connections, django_queries

_FIRST_REPEAT_S: Final = 0.25
_QUERY_CANCEL_S: Final = 2.0
_TIME_IS_OVER: Final = "its time is over"


class Interrupter:
    """Interrupts each run of a job process at most once. `run_number` returns the number of the current run."""

    def __init__(self, run_number: Callable[[], int]) -> None:
        self._run_number = run_number
        self._request: tuple[int, Exception | None] = 0, None

    def _due_error(self) -> Exception | None:
        """Return the exception that was requested for the current run, if any."""
        number, error = self._request
        return error if number == self._run_number() else None

    def request(self, number: int, error: Exception) -> None:
        """Raise `error` in that run's function, unless the run has had a request. Call this in another thread."""
        if self._request[0] != number:
            self._request = number, error
            if interruptions.thread is not None:
                threading.Thread(target=self._send_signals, name="echomq interrupter", daemon=True).start()

    def _send_signals(self) -> None:
        # Repeat the signal, because Python misses one that arrives just before a blocking system call. But double
        # the pause each time: C code such as psycopg's restarts its wait at a signal, and lets Python handle the signal
        # only when a wait has passed undisturbed.
        pause_s = _FIRST_REPEAT_S
        while system.INTERRUPT and (thread := interruptions.thread) is not None and self._due_error() is not None:
            # C code such as Go's runtime may have replaced the signal's handler with one that restarts system calls.
            # So schedule Python's handler directly, and make the signal end a system call under any handler.
            interrupt_main(system.INTERRUPT)
            signal.siginterrupt(system.INTERRUPT, True)
            signal.pthread_kill(thread, system.INTERRUPT)
            time.sleep(pause_s)
            pause_s *= 2

    def around(self, function: Callable[..., Any], token: CancelToken, options: JobOptions) -> Callable[..., Any]:
        """Return a function that calls `function` and lets it be interrupted."""
        on_grant = token.on_grant

        @interruptions.uninterrupted
        def extend(more_ms: int) -> None:
            if self._due_error() is not None:
                raise Cancelled(_TIME_IS_OVER)
            if on_grant is not None:
                on_grant(more_ms)

        def call(*args: object, **kwargs: object) -> object:
            if system.INTERRUPT is None or threading.current_thread() is not threading.main_thread():
                return function(*args, **kwargs)
            signal.signal(system.INTERRUPT, _on_signal)
            token.on_grant = extend
            try:
                return self._call(partial(function, *args, **kwargs), options)
            except BaseException as raised:
                if (error := attempt_error(raised, options.timeout_error, str(self._due_error() or ""))) is raised:
                    raise
                raise error from error.__cause__

        return call

    def _call(self, function: Callable[[], object], options: JobOptions) -> object:
        try:
            interruptions.begin(self._due_error, partial(_prepare, options))
            value = finished(function())
        except (Cancelled, BaseExceptionGroup) as error:
            was_refused = any(type(leaf) is Cancelled and leaf.reason == _TIME_IS_OVER for leaf in leaves_of(error))
            if was_refused and (timeout := self._due_error()) is not None:
                raise _prepare(options, timeout) from None  # a refused `extend()` must not cost the job its retries
            raise
        finally:
            if was_interrupted := interruptions.end():
                django_connections.close_all()  # a query that was not cancelled leaves its connection unusable
        # An `except Exception` in the function must not complete a job that its worker is handing back.
        if was_interrupted and (cancel := self._due_error()) is not None and _hands_back(cancel):
            raise cancel
        return value


def _prepare(options: JobOptions, requested: Exception) -> BaseException:
    """Cancel the function's running queries, and return the exception to raise in it."""
    cleanup_s = shutdown.CANCEL_S if _hands_back(requested) else (options.cleanup_ms or 0) / 1_000
    # If the database doesn't answer, the function must still have most of its time.
    django_queries.cancel_running(min(cleanup_s / 3, _QUERY_CANCEL_S))
    if isinstance(requested, TimeoutError) and options.timeout_error is not None:
        return options.timeout_error(str(requested))
    return requested


def _hands_back(requested: Exception) -> bool:
    return isinstance(requested, Cancelled) and requested.reason in HANDED_BACK


def _on_signal(*_: object) -> None:
    interruptions.raise_if_due()
