"""Notifies connectors in a forked child that their sockets and threads belong to the parent."""

from __future__ import annotations

import os
from typing import Final, Protocol

from echomq.identity import forks


class ForkListener(Protocol):
    """An object that needs to know about forks."""

    def after_fork(self) -> None:
        """Called in the child before it uses any connector."""
        ...


def on_fork(listener: ForkListener) -> None:
    """Call the object's `after_fork` after every fork, for as long as the object lives."""
    forks.on_fork(listener, type(listener).after_fork)


def detach_socket(fd: int) -> None:
    """Release the child's copy of a socket that the parent's event loop objects still refer to.

    Closing it through them would change the parent's epoll set, and closing the descriptor would let them close an
    unrelated file later. So the descriptor is pointed at /dev/null instead.
    """
    devnull = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    os.dup2(devnull, fd, inheritable=False)
    os.close(devnull)


kept_from_finalizers: Final[list[object]] = []
"""Keeps a parent's event loop objects from being finalized in the child."""
