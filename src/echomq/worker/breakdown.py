"""A worker works or exits: when one of its loops or its stop is broken, it logs the cause, stops and raises.

A supervisor or a service manager can then replace it. `runtime/loop_watch.py` decides when a loop is broken.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from echomq.identity.errors import EchoMQError
from echomq.runtime.error_text import summary
from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S

log: Final = logging.getLogger("echomq.worker")


class Breakdown:
    """Records the first breakdown of a worker, and calls `stop`. Leaving the `with` block then raises `EchoMQError`.

    Create and enter it in the task that serves.
    """

    def __init__(self, stop: Callable[[], None]) -> None:
        self._stop = stop
        self._loop = asyncio.get_running_loop()
        self._serving = cast("asyncio.Task[Any]", asyncio.current_task())
        self.error: EchoMQError | None = None
        self._is_over = False
        self._cancellations = 0
        """How often `limit_cleanup` has cancelled the serving task."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, leaving_with: BaseException | None, _traceback: object) -> None:
        self._is_over = True
        for _ in range(self._cancellations):
            self._serving.uncancel()
        # The breakdown replaces the errors that follow from it, but not the caller's own cancellation.
        is_cancelled = isinstance(leaving_with, asyncio.CancelledError) and self._serving.cancelling()
        if self.error is not None and not is_cancelled:
            raise self.error

    def report(self, what: str, cause: BaseException) -> None:
        """Like `record`, but safe in any thread, and in the middle of a consumer's work."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self.record, what, cause)

    def record(self, what: str, cause: BaseException) -> None:
        """Log that `what` is broken, and stop the worker."""
        # A program that exits cancels all of its tasks, as `asyncio.run` does at its end. That is an ordinary stop.
        is_ordinary = not isinstance(cause, Exception) and self._serving.cancelling()
        if self.error is not None or self._is_over or is_ordinary:
            return
        self.error = EchoMQError(f"the worker is broken, because {what} failed with {summary(cause)}")
        self.error.__cause__ = cause
        with suppress(Exception):  # the app's log record factory may be the cause
            log.error("%s; the worker is stopping", self.error, exc_info=cause)
        self._stop()

    def limit_cleanup(self, seconds: float) -> None:
        """After `seconds`, cancel the cleanup that the serving task is waiting for, and then each slow one after it."""

        def cancel_cleanup() -> None:
            if not self._is_over:
                self._cancellations += 1
                self._serving.cancel()
                self.limit_cleanup(CLEANUP_TIMEOUT_S)

        self._loop.call_later(seconds, cancel_cleanup)
