"""Runs a function as a signal handler, in the middle of whatever the main thread is waiting for."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from support.servers import wait_until


class HandlerError(Exception):
    """Raised by a signal handler."""


def raise_handler_error() -> None:
    raise HandlerError


@contextmanager
def signal_handler(handler: Callable[[], object]) -> Iterator[Callable[[], None]]:
    """Yield a function with which another thread makes this one run `handler`, once.

    The signal is repeated until the handler starts: Python notices one that arrives just before a blocking system
    call only when that call ends.
    """
    main, begun = threading.get_ident(), threading.Lock()

    def signal_unless_begun() -> bool:
        if not begun.locked():
            signal.pthread_kill(main, signal.SIGUSR1)
        return begun.locked()

    before = signal.signal(signal.SIGUSR1, lambda *_: begun.acquire(blocking=False) and handler())
    try:
        yield lambda: wait_until(signal_unless_begun, what="the signal handler")
    finally:
        begun.acquire(blocking=False)  # no more signals: without a handler they would end the process
        signal.signal(signal.SIGUSR1, before)
