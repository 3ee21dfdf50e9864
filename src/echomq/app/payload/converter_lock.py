"""Lets only one thread at a time build converters, if msgspec is older than 0.23.

Those versions cache a class's description before it is complete, and crash the process if another thread uses it
meanwhile. Remove this module once EchoMQ requires msgspec 0.23.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final

import msgspec

NEEDS_LOCK: Final = [int(part) for part in re.findall(r"\d+", msgspec.__version__)[:2]] < [0, 23]
_WAIT_S: Final = 5.0
"""The wait is limited, because the lock's holder may need a module that the waiting thread is importing."""

_locks: Final[dict[int, threading.RLock]] = {}
"""The lock by pid. A forked child needs its own, because an inherited lock may be held by another thread."""


def converter_lock() -> AbstractContextManager[None]:
    """Return the context in which msgspec may analyse the classes in an annotation."""
    return _locked() if NEEDS_LOCK else nullcontext()


@contextmanager
def _locked() -> Generator[None, None, None]:
    lock = _locks.setdefault(os.getpid(), threading.RLock())
    is_held = lock.acquire(timeout=_WAIT_S)
    try:
        yield
    finally:
        if is_held:
            lock.release()
