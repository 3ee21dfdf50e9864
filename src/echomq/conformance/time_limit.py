"""Runs a scenario in its own thread under a time limit, so that no scenario can hang the run.

When time is up or the run is interrupted, the scenario's next call raises and its async work is cancelled. A scenario
that reacts to neither is abandoned.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from echomq.conformance.errors import ContractBrokenError

T = TypeVar("T")

SCENARIO_S: Final = 30.0
"""The total time limit of a scenario."""

GRACE_S: Final = 5.0
"""How long a stopped scenario gets to clean up."""


class TimeIsUpError(BaseException):
    """Raised by a scenario's next call once its time is up. `except Exception` does not catch it."""


class TimeLimit:
    """Lets one thread stop the scenario that runs in another."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._over = False
        self._cancel: Callable[[], object] | None = None

    def check(self) -> None:
        """Raise `TimeIsUpError` if time is up."""
        if self._over:
            raise TimeIsUpError

    def run_async(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in a new event loop, and cancel it when time is up."""

        async def run_cancellable() -> T:
            task, loop = asyncio.current_task(), asyncio.get_running_loop()
            assert task is not None
            with self._lock:
                self._cancel = lambda: loop.call_soon_threadsafe(task.cancel)
                if self._over:
                    task.cancel()
            try:
                return await work
            finally:
                with self._lock:
                    self._cancel = None

        return asyncio.run(run_cancellable())

    def end(self) -> None:
        with self._lock:
            self._over = True
            if self._cancel is not None:
                self._cancel()


def run_within(limit: TimeLimit, seconds: float, act: Callable[[], None]) -> None:
    """Run `act` and re-raise its exception. Raise `ContractBrokenError` if it takes longer than `seconds`.

    Ctrl-C or a signal during the wait stops `act` as well. Either way it gets `GRACE_S` to finish.
    """
    ended = threading.Event()
    raised: list[BaseException] = []

    def run_and_capture() -> None:
        try:
            act()
        except BaseException as error:  # noqa: BLE001  (re-raised in the waiting thread)
            raised.append(error)
        finally:
            ended.set()

    thread = threading.Thread(target=run_and_capture, name="echomq conformance", daemon=True)
    in_time = False
    try:
        thread.start()  # inside `try`, because `start` blocks briefly, so a signal can interrupt it too
        in_time = ended.wait(seconds)
    finally:
        if not in_time:
            limit.end()
            ended.wait(GRACE_S if thread.ident else 0)
    if not in_time:
        raise ContractBrokenError(f"the scenario did not finish within {seconds:g} s")
    if raised:
        raise raised[0]
