"""One timer for many deadlines, most of which are dropped long before they are due.

For how a job's timeout is set and extended, see `worker/execution/timeouts.py`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import Context


class Deadlines:
    """Keeps a deadline for each key. Not thread-safe: use it only on its event loop.

    New deadlines share one timer, which is set for the earliest of them. The deadlines that remain when it fires each
    get their own timer, so that no deadline is scanned twice. Timers don't capture a job's context, and a dropped
    deadline leaves no references behind.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._new: dict[object, tuple[float, Callable[[], None]]] = {}
        self._old: dict[object, asyncio.Handle] = {}
        self._timer: asyncio.Handle | None = None
        self._timer_at = math.inf

    def watch(self, key: object, at: float, due: Callable[[], None]) -> None:
        """Call `due()` at the loop's time `at`, in an empty context. The key must have no deadline yet."""
        self._new[key] = at, due
        if at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_at = self._loop.call_at(at, self.stop_timer, context=Context()), at

    def drop(self, key: object) -> None:
        """Forget the key's deadline, if it has one."""
        if self._new.pop(key, None) is None and self._old and (timer := self._old.pop(key, None)) is not None:
            timer.cancel()

    def stop_timer(self) -> None:
        """Stop the shared timer, and give each of its remaining deadlines a separate timer."""
        if self._timer is not None:
            self._timer.cancel()
        new, self._new, self._timer, self._timer_at = self._new, {}, None, math.inf
        for key, (at, due) in new.items():
            self._old[key] = self._loop.call_at(at, self._fire, key, due, context=Context())

    def _fire(self, key: object, due: Callable[[], None]) -> None:
        del self._old[key]
        due()
