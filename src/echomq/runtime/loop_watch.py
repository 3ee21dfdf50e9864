"""Detects that one of a worker's loops is broken. `worker/breakdown.py` then stops the worker.

A loop is broken if it ends by itself, or fails for `BROKEN_AFTER_S` in a row with foreign errors: those that are not
the server's, the network's or a file's.

The consumers, the tasks of a bundle and the lease keeper are watched. The chores and the reader of events are not. They
interpret stored or published data, so one bad entry would stop every worker in turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import Final, TypeAlias

from echomq.wire.foreign_errors import foreign_cause

BROKEN_AFTER_S: Final = 30.0

OnBroken: TypeAlias = Callable[[str, BaseException], None]
"""Called in any thread, with a description of the broken loop and its error. It may be called more than once."""


class LoopWatch:
    """Watches one loop. `on_broken` is None unless the loop belongs to a worker, and nothing is reported then."""

    def __init__(self, description: str, on_broken: OnBroken | None = None) -> None:
        self._description = description
        self.on_broken = on_broken
        self._failing_since: float | None = None

    def note_failure(self, error: Exception, failures: int) -> None:
        """Record the latest of `failures` consecutive errors, and report the loop if it has failed for too long."""
        if (cause := foreign_cause(error)) is None:
            self._failing_since = None
        elif failures == 1 or self._failing_since is None:
            self._failing_since = monotonic()
        elif monotonic() - self._failing_since >= BROKEN_AFTER_S:
            self.report(cause)

    def watch_task(self, task: asyncio.Task[None]) -> None:
        """Report the loop if `task` raises or is cancelled."""
        if self.on_broken is not None:
            task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        try:
            task.result()
        except BaseException as error:  # noqa: BLE001  (the worker raises it)
            self.report(error)

    def report(self, error: BaseException) -> bool:
        """Report the loop as broken by `error`, and return whether there is a worker to report to."""
        if self.on_broken is not None:
            self.on_broken(self._description, error)
        return self.on_broken is not None
