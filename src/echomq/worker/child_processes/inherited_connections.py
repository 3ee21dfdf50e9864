"""Keeps the forks of `--preload` from sharing connections, on which they would read each other's replies."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from pathlib import Path


class InheritedConnections:
    """Drops a process's TCP connections, and those to named Unix sockets. Its parent's copies stay open.

    The sockets that are standard streams when this object is created stay shared, as do their duplicates.
    """

    def __init__(self) -> None:
        self._standard_streams = {_file_of(fd) for fd in range(3)}

    def drop(self) -> list[str]:
        """Make the connections look closed by their peers, and return their addresses.

        An HTTP client, such as that of Sentry or OpenTelemetry, then reconnects. Other clients fail with a clear error.
        """
        timeout, addresses = socket.getdefaulttimeout(), list[str]()
        socket.setdefaulttimeout(None)  # otherwise wrapping a descriptor would make it non-blocking, in the parent too
        closed, peer = socket.socketpair()
        peer.close()
        with closed:
            for fd in (int(path.name) for path in Path("/proc/self/fd").iterdir()):
                if fd > 2 and _file_of(fd) not in self._standard_streams and (address := _address_of(fd)):
                    os.dup2(closed.fileno(), fd, inheritable=False)
                    addresses.append(address)
        socket.setdefaulttimeout(timeout)
        return addresses


def _file_of(fd: int) -> tuple[int, int] | None:
    """Return a value that is the same for a descriptor and its duplicates, or None if the descriptor is closed."""
    try:
        status = os.fstat(fd)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _address_of(fd: int) -> str | None:
    """Return the address of a connection. Return None for a listener, a socket pair, a datagram socket or a file."""
    try:
        end = socket.socket(fileno=fd)
    except OSError:
        return None
    try:
        if end.type == socket.SOCK_DGRAM or end.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return None
        if end.proto == socket.IPPROTO_TCP:
            with suppress(OSError):
                return "{} port {}".format(*end.getpeername())
            return "a TCP socket that is not connected"
        with suppress(OSError):
            if end.family == socket.AF_UNIX and (name := end.getpeername() or end.getsockname()):
                return os.fsdecode(name).replace("\0", "@")  # an abstract name begins with a null byte
        return None
    finally:
        end.detach()
