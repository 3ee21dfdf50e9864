"""In-memory sockets, on which asyncio's own event loop and both connectors run. `network.py` is their other end."""

from __future__ import annotations

import errno
import itertools
import select
import selectors
import socket
from collections.abc import Callable
from typing import ClassVar, Protocol

from support.faults.simulation import scheduler

_descriptors = itertools.count(100_000)  # above any real descriptor
_by_descriptor: dict[int, Socket] = {}


class Peer(Protocol):
    def deliver(self, data: bytes) -> None: ...

    def peer_closed(self) -> None: ...


class Socket:
    """A non-blocking Unix socket whose buffers never fill."""

    family, type, proto = socket.AF_UNIX, socket.SOCK_STREAM, 0
    accept_client: ClassVar[Callable[[Socket], Peer]]

    def __init__(self, *_: object) -> None:
        self.peer: Peer | None = None
        self.reader: scheduler.Thread | None = None
        """The thread that is waiting for data."""
        self._inbox = b""
        self._is_reset = False
        self._descriptor = next(_descriptors)
        _by_descriptor[self._descriptor] = self

    @property
    def is_readable(self) -> bool:
        return bool(self._inbox) or self._is_reset

    def deliver(self, data: bytes) -> None:
        self._inbox += data
        if self.reader is not None:
            self.reader.wake()

    def peer_closed(self) -> None:
        self._is_reset = True
        self.deliver(b"")

    def fileno(self) -> int:
        return self._descriptor

    def connect(self, path: str) -> None:
        self.peer = Socket.accept_client(self)

    def send(self, data: bytes) -> int:
        if self._is_reset:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        self.peer.deliver(bytes(data))
        return len(data)

    def recv(self, size: int) -> bytes:
        if not self.is_readable:
            raise BlockingIOError
        if not self._inbox:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        data, self._inbox = self._inbox[:size], self._inbox[size:]
        return data

    def close(self, *_: object) -> None:
        if not self._is_reset:
            self.peer.peer_closed()
            self.peer_closed()

    def _ignore(self, *_: object) -> None:
        pass

    sendall, shutdown = send, close
    setblocking = settimeout = setsockopt = getsockname = getpeername = _ignore


def _socket_pair() -> tuple[Socket, Socket]:
    first, second = Socket(), Socket()
    first.peer, second.peer = second, first
    return first, second


def _wait_until_readable(sockets: list[Socket], timeout: float | None) -> None:
    for sock in sockets:
        sock.reader = scheduler.running
        if sock.is_readable:
            timeout = 0
    scheduler.wait(timeout)
    for sock in sockets:
        sock.reader = None


class _Selector(selectors.BaseSelector):
    """Reports only readable sockets, since a write never has to wait."""

    def __init__(self) -> None:
        self._keys: dict[int, selectors.SelectorKey] = {}

    def register(self, fileobj: int, events: int, data: object = None) -> selectors.SelectorKey:
        key = self._keys[fileobj] = selectors.SelectorKey(_by_descriptor[fileobj], fileobj, events, data)
        return key

    def unregister(self, fileobj: int) -> selectors.SelectorKey:
        return self._keys.pop(fileobj)

    def get_map(self) -> dict[int, selectors.SelectorKey]:
        return self._keys

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        _wait_until_readable([key.fileobj for key in self._keys.values()], timeout)
        return [(key, selectors.EVENT_READ) for key in self._keys.values() if key.fileobj.is_readable]


class _Poll:
    """Watches one socket for reading."""

    def register(self, sock: Socket, events: int) -> None:
        self._socket = sock

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        _wait_until_readable([self._socket], None if timeout_ms is None else timeout_ms / 1_000)
        return [(self._socket.fileno(), select.POLLIN)] if self._socket.is_readable else []


def install(accept_client: Callable[[Socket], Peer]) -> None:
    Socket.accept_client = accept_client
    socket.socket, socket.socketpair = Socket, _socket_pair
    selectors.DefaultSelector, select.poll = _Selector, _Poll
