"""Notifies per-process objects, such as connections and id nodes, that they are now in a forked child.

After `os.fork` they are notified immediately. A program that forks in C, as uWSGI does, runs no Python fork hooks. So
every entry point of such an object first calls `notice_fork`, which compares the pid.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from os import getpid
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_pid = getpid()
"""The pid of the process that the objects registered with `on_fork` belong to. Any other pid means a fork."""
_locks: Final[dict[int, threading.RLock]] = {}
"""The lock that is held while the fork listeners are called, by pid.

Each process needs a new lock, because an inherited one may be held by a thread that does not exist in the child.
"""
_notifying_pid = 0
"""The pid of the process that is currently calling the `on_fork` listeners, or 0. This prevents reentry."""
_listeners: Final[WeakKeyDictionary[object, Callable[..., None]]] = WeakKeyDictionary()
_closers: Final[WeakKeyDictionary[object, Callable[..., None]]] = WeakKeyDictionary()


def on_fork(owner: T, leave_to_parent: Callable[[T], None]) -> None:
    """Register `leave_to_parent(owner)` to be called in every forked child, before the child uses `owner`.

    The registration lasts until `owner` is garbage collected.
    """
    notice_fork()
    _listeners[owner] = leave_to_parent


def on_preload(owner: T, close: Callable[[T], None]) -> None:
    """Register `close(owner)` to be called before `--preload` forks, to finish work that forks must not inherit.

    The registration lasts until `owner` is garbage collected.
    """
    _closers[owner] = close


def close_before_preload() -> None:
    """Call the functions that were registered with `on_preload`."""
    for owner, close in tuple(_closers.items()):
        close(owner)


def notice_fork() -> None:
    """Call the fork listeners if this is a forked child that has not called them yet. Other threads wait meanwhile."""
    if getpid() != _pid:
        _notify_listeners()


def _notify_listeners() -> None:
    global _pid, _notifying_pid
    pid = getpid()
    with _locks.setdefault(pid, threading.RLock()):
        if pid in (_pid, _notifying_pid):
            return
        _notifying_pid = pid
        try:
            for owner, leave_to_parent in tuple(_listeners.items()):
                leave_to_parent(owner)
            _pid = pid
        finally:
            _notifying_pid = 0


def _after_fork_in_child() -> None:
    global _pid
    # Reset the pid so that the listeners are always called. In a new pid namespace, a child can have the same pid as
    # its parent.
    _pid = 0
    _locks.clear()
    _notify_listeners()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
