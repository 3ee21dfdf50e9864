"""`CancelToken`, which tells an active job to stop.

The token is set when the lease is lost, or by a cancel request (`admin.cancel_job`) that arrives as an event or through
the lease keeper. It then stays set. A coroutine can also be interrupted; a plain function must poll the token.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.errors import JobCancelledError

LOST: Final = "the lease was lost: another worker may have the job"
"""The cancel reason for a lost lease."""
STOPPING: Final = "the worker is stopping: the job will run again"
"""The cancel reason for a job with `cleanup` at the end of the grace period."""
HANDED_BACK: Final = (LOST, STOPPING)
"""The cancel reasons after which a job runs again."""


class CancelToken:
    """Tells an active job whether it should stop, and why. Safe to read from any thread."""

    __slots__ = ("_reason", "granted_ms", "on_grant")

    def __init__(self) -> None:
        self._reason: str | None = None
        self.granted_ms = 0
        """Extra time granted on top of the job's timeout."""
        self.on_grant: Callable[[int], None] | None = None
        """Called with the extra milliseconds on each `grant`, in the thread that calls `grant`."""

    def grant(self, more_ms: int) -> None:
        """Give the job more time."""
        self.granted_ms += more_ms
        if self.on_grant is not None:
            self.on_grant(more_ms)

    @property
    def reason(self) -> str | None:
        """Why the job was cancelled, or None."""
        return self._reason

    def check(self) -> bool:
        """Return whether the job was cancelled."""
        return self._reason is not None

    def raise_if_cancelled(self) -> None:
        """Raise `JobCancelledError` if the job was cancelled."""
        if self._reason is not None:
            raise JobCancelledError(self._reason)

    def cancel(self, reason: str) -> None:
        """Mark the job as cancelled. The first reason wins."""
        if self._reason is None:
            self._reason = reason


class RunToken(CancelToken):
    """The cancel token of a job's run or a batch's call, with what a worker needs to interrupt it."""

    __slots__ = ("awaited", "interrupted")

    def __init__(self) -> None:
        super().__init__()
        self.awaited: asyncio.Task[Any] | None = None
        """The task of a coroutine that a plain function has returned, while the function's thread waits for it."""
        self.interrupted = False
        """Whether the worker has cancelled the `awaited` task or the job's own task."""

    def interrupt_awaited(self) -> bool:
        """Cancel the `awaited` task, and return whether there is such a task. Call this on the task's event loop."""
        if self.awaited is None:
            return False
        self.interrupted = True
        return self.awaited.cancel()


current: Final[ContextVar[CancelToken]] = ContextVar("echomq_active_job")
"""The running job's cancel token, in its task or thread and wherever that context is copied."""


def current_token() -> CancelToken:
    """Return the cancel token of the running job."""
    token = current.get(None)
    if token is None:
        raise InvalidInputError("no job is running here: a cancel token is available only inside a job's handler")
    return token
