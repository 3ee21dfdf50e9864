"""The event loop that all blocking drains of a test share, because pools and clients stay tied to one loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any, TypeVar

T = TypeVar("T")


class DrainLoop:
    """An event loop that runs in the caller's thread during a drain, and is stopped between drains."""

    def __init__(self) -> None:
        self._runner: asyncio.Runner | None = None
        self._in_use = threading.Lock()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` to completion. If another thread is using the loop, run it on a new loop instead."""
        if not self._in_use.acquire(blocking=False):
            return asyncio.run(work)
        try:
            # Pass a loop factory so that the runner does not replace the thread's default event loop, which the test
            # may have set.
            self._runner = self._runner or asyncio.Runner(loop_factory=asyncio.new_event_loop)
            return self._runner.run(work, context=copy_context())
        finally:
            self._in_use.release()

    def close(self) -> None:
        """Cancel the tasks that jobs have left running, and close the loop."""
        runner, self._runner = self._runner, None
        if runner is None:
            return
        if asyncio._get_running_loop() is None:  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  (its public twin raises)
            runner.close()
        else:
            with ThreadPoolExecutor(1) as thread:
                thread.submit(runner.close).result()
