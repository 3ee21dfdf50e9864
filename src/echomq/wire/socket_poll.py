"""Waits for one socket: by `select.poll`, which takes any descriptor, or on Windows, which lacks it, by `select`."""

from __future__ import annotations

import select
import socket
from collections.abc import Sequence
from typing import Final, Protocol

POLLIN: Final[int] = getattr(select, "POLLIN", 1)
POLLOUT: Final[int] = getattr(select, "POLLOUT", 4)


class Poll(Protocol):
    """What a connection uses of a poll object."""

    def register(self, sock: socket.socket, events: int, /) -> None: ...

    def modify(self, sock: socket.socket, events: int, /) -> None: ...

    def poll(self, timeout_ms: float | None = None, /) -> Sequence[object]: ...


class _Select:
    """A `Poll` for a socket that is always watched for reading."""

    def __init__(self) -> None:
        self._reading: list[socket.socket] = []
        self._writing: list[socket.socket] = []

    def register(self, sock: socket.socket, events: int, /) -> None:
        self._reading, self._writing = [sock], [sock] if events & POLLOUT else []

    modify = register

    def poll(self, timeout_ms: float | None = None, /) -> Sequence[object]:
        timeout_s = None if timeout_ms is None else timeout_ms / 1_000
        try:
            readable, writable, _ = select.select(self._reading, self._writing, [], timeout_s)
        except ValueError:  # the socket is closed, which `select.poll` reports as an event
            return self._reading
        return readable + writable


def new_poll() -> Poll:
    """Return a poll object without a socket."""
    return select.poll() if hasattr(select, "poll") else _Select()
