"""Simulated time, and the order in which threads run.

Threads are real, but only one runs at a time, until it waits. The clock then jumps to the next timer.
"""

from __future__ import annotations

import heapq
import itertools
import math
import mmap
import os
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from threading import Lock as RealLock

START = datetime(2030, 1, 1, tzinfo=UTC)
_START_US = int(START.timestamp()) * 1_000_000
_UPTIME_S = 1_000

now_us = 0
_timers: list[tuple[int, int, Callable[..., object], tuple[object, ...]]] = []
_order = itertools.count()

# The file of a `FrozenClock`, from which both this process and the server read the time of day.
with Path(os.environ["ECHOMQ_CLOCK"]).open("r+b") as _file:
    _time_of_day = memoryview(mmap.mmap(_file.fileno(), 8)).cast("q")


@dataclass(eq=False)
class Process:
    """A group of threads. Those of a killed process never resume, so none of their `finally` blocks runs."""

    name: str
    is_killed: bool = False
    frozen_until_us: int = 0


class Thread:
    """The scheduler's record of a real thread."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.turn = RealLock()
        """Released to let the thread run."""
        self.turn.acquire()
        self._wait_number = 0

    def wake(self, seconds: float = 0) -> None:
        """End the thread's current wait after a delay, unless that wait has ended by then."""
        call_later(seconds, self._resume, self._wait_number)

    def _resume(self, wait_number: int) -> None:
        global running
        if wait_number != self._wait_number or self.process.is_killed:
            return
        if self.process.frozen_until_us > now_us:
            call_at(self.process.frozen_until_us, self._resume, wait_number)
        else:
            self._wait_number += 1
            running = self


running: Thread | None = Thread(Process("scenario"))
"""The thread whose turn it is, or None while timers run."""


def now() -> float:
    """Return the seconds since `START`."""
    return now_us / 1e6


def current_process() -> Process:
    return running.process


def call_at(at_us: int, function: Callable[..., object], *args: object) -> None:
    heapq.heappush(_timers, (at_us, next(_order), function, args))


def call_later(seconds: float, function: Callable[..., object], *args: object) -> None:
    call_at(now_us + math.ceil(seconds * 1e6), function, *args)


def wait(seconds: float | None = None) -> None:
    """Let timers and other threads run, until this thread is woken or the time has passed."""
    global running
    thread, running = running, None
    if seconds is not None:
        thread.wake(max(seconds, 1e-6))  # time always moves, or a loop that polls the clock would never end
    try:
        while running is None:
            at_us, _, function, args = heapq.heappop(_timers)
            set_clock(at_us)
            function(*args)
    except Exception:  # noqa: BLE001  (a bug of the simulation, which the code under test must not catch)
        traceback.print_exc()
        os._exit(1)
    if running is not thread:
        running.turn.release()
        thread.turn.acquire()


def set_clock(at_us: int) -> None:
    global now_us
    now_us = at_us
    _time_of_day[0] = _START_US + at_us


class Waiters:
    """The threads that wait for one object to change."""

    def __init__(self) -> None:
        self._threads: list[Thread] = []

    def wait_for(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Return True once the condition holds, or False after the timeout."""
        thread, began = running, now()
        while not condition():
            left = None if timeout is None else began + timeout - now()
            if left is not None and left <= 0:
                return False
            self._threads.append(thread)
            wait(left)
            self._threads.remove(thread)
        return True

    def notify(self) -> None:
        for thread in self._threads:
            thread.wake()


def install() -> None:
    """Replace the clocks that a `FrozenClock` does not affect."""
    set_clock(0)
    time.monotonic = time.perf_counter = lambda: _UPTIME_S + now_us / 1e6
    time.process_time = lambda: 0.0
    time.sleep = wait
