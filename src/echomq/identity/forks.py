"""Tells what belongs to one process, such as a connection or an id node, that it is in a forked child.

`os.fork` says so at once. A host that forks in C, as uWSGI does, says nothing. So every way into such an object begins
with `notice_fork`, which compares the pid.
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
"""The process to which everything belongs."""
_locks: Final[dict[int, threading.RLock]] = {}
"""By pid, because a lock that a child inherits may be held by a thread that it does not have."""
_telling = 0
"""The pid of the process that is calling the listeners."""
_listeners: Final[WeakKeyDictionary[object, Callable[..., None]]] = WeakKeyDictionary()


def on_fork(owner: T, leave_to_parent: Callable[[T], None]) -> None:
    """Call `leave_to_parent(owner)` in every forked child before it uses anything, for as long as `owner` lives."""
    notice_fork()
    _listeners[owner] = leave_to_parent


def notice_fork() -> None:
    """Call the listeners if this is a child that has not yet done so. Its other threads wait for them."""
    if getpid() != _pid:
        _tell_listeners()


def _tell_listeners() -> None:
    global _pid, _telling
    pid = getpid()
    with _locks.setdefault(pid, threading.RLock()):
        if pid in (_pid, _telling):
            return
        _telling = pid
        try:
            for owner, leave_to_parent in tuple(_listeners.items()):
                leave_to_parent(owner)
            _pid = pid
        finally:
            _telling = 0


def _after_fork_in_child() -> None:
    global _pid
    _pid = 0  # in a new pid namespace, a child can have its parent's number
    _locks.clear()
    _tell_listeners()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
