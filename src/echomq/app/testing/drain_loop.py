"""The event loop of a test's blocking drains. They share it, because pools and clients stay tied to their loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any, TypeVar

T = TypeVar("T")


class DrainLoop:
    """A loop that runs in the caller's thread during a drain, and stands still in between."""

    def __init__(self) -> None:
        self._runner: asyncio.Runner | None = None
        self._in_use = threading.Lock()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` to its end. While another thread uses the loop, it gets a new one."""
        if not self._in_use.acquire(blocking=False):
            return asyncio.run(work)
        try:
            # With a factory, the loop does not become the thread's default, which the test may have set.
            self._runner = self._runner or asyncio.Runner(loop_factory=asyncio.new_event_loop)
            return self._runner.run(work, context=copy_context())
        finally:
            self._in_use.release()

    def close(self) -> None:
        """Cancel the tasks that jobs have left, and close the loop."""
        runner, self._runner = self._runner, None
        if runner is None:
            return
        if asyncio._get_running_loop() is None:  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  (its public twin raises)
            runner.close()
        else:
            with ThreadPoolExecutor(1) as thread:
                thread.submit(runner.close).result()
