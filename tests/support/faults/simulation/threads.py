"""Replacements for the parts of `threading` and `queue` that block. They wait in the scheduler instead."""

from __future__ import annotations

import queue
import threading
import traceback
from collections import deque
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from support.faults.simulation import scheduler
from support.faults.simulation.scheduler import Process, Waiters

T = TypeVar("T")

crashes: list[str] = []
"""The exceptions that ended a thread."""


class Lock:
    is_reentrant = False

    def __init__(self) -> None:
        self.depth = 0
        self._owner: scheduler.Thread | None = None
        self._waiters = Waiters()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self.depth and not (self.is_reentrant and self._owner is scheduler.running):
            limit = None if timeout < 0 else timeout
            if not blocking or not self._waiters.wait_for(lambda: not self.depth, limit):
                return False
        self.depth += 1
        self._owner = scheduler.running
        return True

    def release(self, *_: object) -> None:
        if not self.depth:
            raise RuntimeError("release unlocked lock")
        self.depth -= 1
        self._waiters.notify()

    def locked(self) -> bool:
        return self.depth > 0

    __enter__, __exit__ = acquire, release


class RLock(Lock):
    is_reentrant = True


class Condition:
    """The standard `Event`, `Semaphore` and `Future` are built on this class, so they need no replacement."""

    def __init__(self, lock: Lock | None = None) -> None:
        self._lock = lock or RLock()
        self._unnotified: list[scheduler.Thread] = []
        self._waiters = Waiters()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        thread, depth = scheduler.running, self._lock.depth
        self._unnotified.append(thread)
        for _ in range(depth):
            self._lock.release()
        is_notified = self._waiters.wait_for(lambda: thread not in self._unnotified, timeout)
        if not is_notified:
            self._unnotified.remove(thread)
        for _ in range(depth):
            self._lock.acquire()
        return is_notified

    def notify(self, n: int = 1) -> None:
        del self._unnotified[:n]
        self._waiters.notify()

    def notify_all(self) -> None:
        self.notify(len(self._unnotified))


class SimpleQueue(Generic[T]):
    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._waiters = Waiters()

    def put(self, item: T) -> None:
        self._items.append(item)
        self._waiters.notify()

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        if not self._waiters.wait_for(lambda: self._items, timeout if block else 0):
            raise queue.Empty
        return self._items.popleft()

    def get_nowait(self) -> T:
        return self.get(block=False)


_SIMULATED = {"Lock": Lock, "RLock": RLock, "Condition": Condition}
_REAL = {name: getattr(threading, name) for name in _SIMULATED}
_real_init, _real_start = threading.Thread.__init__, threading.Thread.start


def _init(thread: threading.Thread, *args: Any, **kwargs: Any) -> None:
    # A thread reports its start through an event before its first turn, so that event needs real locks.
    vars(threading).update(_REAL)
    _real_init(thread, *args, **kwargs)
    vars(threading).update(_SIMULATED)
    thread.process, thread.is_running, thread.joiners = None, False, Waiters()


def _start(thread: threading.Thread) -> None:
    def run_in_turn() -> None:
        scheduled.turn.acquire()
        try:
            run()
        except BaseException:  # noqa: BLE001
            crashes.append(f"{thread.process.name} crashed: {traceback.format_exc(-3)}")
        thread.is_running = False
        thread.joiners.notify()
        scheduler.wait()  # forever, because a real exit would run finalizers during another thread's turn

    thread.process = thread.process or scheduler.current_process()
    scheduled = scheduler.Thread(thread.process)
    run, thread.run, thread.is_running = thread.run, run_in_turn, True
    _real_start(thread)
    scheduled.wake()


def _is_alive(thread: threading.Thread) -> bool:
    return thread is threading.main_thread() or (thread.is_running and not thread.process.is_killed)


def _join(thread: threading.Thread, timeout: float | None = None) -> None:
    thread.joiners.wait_for(lambda: not thread.is_running, timeout)


def start_in(process: Process, function: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=function)
    thread.process = process
    thread.start()
    return thread


def install() -> None:
    vars(threading).update(_SIMULATED)
    for name, method in {"__init__": _init, "start": _start, "is_alive": _is_alive, "join": _join}.items():
        setattr(threading.Thread, name, method)
