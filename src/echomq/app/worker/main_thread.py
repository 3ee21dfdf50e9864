"""Shares a job process's main thread between its event loop and its plain functions.

Only the main thread can set signal handlers. The loop starts there, for the startup hooks and a coroutine that runs
alone. From the first plain function until shutdown, a second thread runs the loop, for async hooks, cancel requests and
the lifespan's tasks. The function sees no event loop, and can start its own.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

from echomq.app.worker.own_process import run_until
from echomq.runtime import fork_guard

Done = Callable[[object, BaseException | None], None]


class MainThread:
    """Runs `loop`, and the functions given to `call`, in the thread that calls `run`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: SimpleQueue[tuple[Callable[[], object], Done] | None] = SimpleQueue()
        """None means that the second thread has stopped running the loop."""
        self._move: asyncio.Future[None] = loop.create_future()
        """Resolved to move the loop to the other thread."""
        self._lent = False
        self.after_call: Callable[[], None] = lambda: None
        """Runs in the main thread after each function."""

    def call(self, function: Callable[[], object], done: Done) -> None:
        """Run `function` soon, then `done(value, error)` on the loop. Call this from the loop."""
        self._calls.put((function, done))
        if not self._lent:
            self._move_loop()

    async def take_loop_back(self) -> None:
        """Continue in the main thread, once no function runs there."""
        while self._lent:
            self._move_loop()
            await asyncio.sleep(0)  # the loop moves between two of its turns

    def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` to completion."""
        task = self._loop.create_task(work)
        task.add_done_callback(self._move_loop)
        while not task.done():
            if self._lent:
                threading.Thread(target=self._stand_in, name="echomq loop", daemon=True).start()
                while self._run_next():
                    pass
            else:
                run_until(self._loop, self._move)
            self._move, self._lent = self._loop.create_future(), not self._lent
        task.result()

    def _move_loop(self, _: object = None) -> None:
        if not self._move.done():
            self._move.set_result(None)

    def _run_next(self) -> bool:
        if (call := self._calls.get()) is None:
            return False
        function, done = call
        forks = fork_guard.forks
        result: tuple[object, BaseException | None]
        try:
            result = function(), None
        except BaseException as error:  # noqa: BLE001  (a SystemExit in a job is the job's failure)
            result = None, error
        fork_guard.end_if_forked(forks)
        self.after_call()
        self._loop.call_soon_threadsafe(done, *result)
        return True

    def _stand_in(self) -> None:
        while not self._move.done():
            with suppress(RuntimeError):  # a hook has stopped the loop
                run_until(self._loop, self._move)
        self._calls.put(None)
