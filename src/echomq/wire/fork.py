"""Lets a forked child leave its parent's event loop and sockets alone."""

from __future__ import annotations

import os
from typing import Final


def detach_socket(fd: int) -> None:
    """In a forked child, release a socket that the parent's event loop objects still refer to.

    Closing the socket through those objects would change the parent's epoll set. Closing the descriptor directly would
    let them close an unrelated file later. So the descriptor is redirected to /dev/null instead.
    """
    devnull = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    os.dup2(devnull, fd, inheritable=False)
    os.close(devnull)


kept_from_finalizers: Final[list[object]] = []
"""Keeps a parent's event loop objects from being finalized in the child."""
