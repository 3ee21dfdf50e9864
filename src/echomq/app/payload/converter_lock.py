"""Lets only one thread at a time build converters, if msgspec is older than 0.23.

Those versions cache a class's description before it is complete, and crash the process if another thread uses it
meanwhile. Remove this module once EchoMQ requires msgspec 0.23.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import msgspec

_IS_NEEDED: Final = [int(part) for part in re.findall(r"\d+", msgspec.__version__)[:2]] < [0, 23]
_WAIT_S: Final = 5.0
"""The wait is limited, because the lock's holder may need a module that the waiting thread is importing."""

_locks: Final[dict[int, threading.RLock]] = {}
"""The lock by pid. A forked child needs its own, because an inherited lock may be held by another thread."""


@contextmanager
def converter_lock() -> Generator[None, None, None]:
    """Hold the lock while msgspec analyses the classes in an annotation."""
    lock = _locks.setdefault(os.getpid(), threading.RLock())
    is_held = _IS_NEEDED and lock.acquire(timeout=_WAIT_S)
    try:
        yield
    finally:
        if is_held:
            lock.release()
