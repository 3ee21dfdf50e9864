"""Opens and waits for blocking sockets, and sets the TCP options that both connectors use."""

from __future__ import annotations

import math
import select
import socket
import ssl
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from echomq._system import system
from echomq.wire.resp import NOT_YET, Answer, HiredisError, Reader
from echomq.wire.tls_contexts import context_for
from echomq.wire.url import Target

CONNECT_TIMEOUT_S: Final = 2.0

POLLIN: Final[int] = getattr(select, "POLLIN", 1)
POLLOUT: Final[int] = getattr(select, "POLLOUT", 4)

_IDLE_S: Final = 5
_PROBE_INTERVAL_S: Final = 2
_PROBES: Final = 3
_NO_LINGER: Final = struct.pack(system.LINGER_FORMAT, 1, 0)

_accepted_names: Final[dict[str, str]] = {}
"""For each address, the host name that its certificate last matched."""


class Tunable(Protocol):
    """A socket, or uvloop's stand-in for one."""

    def setsockopt(self, level: int, option: int, value: int | bytes, /) -> None: ...


def tune(sock: Tunable) -> None:
    """Send small calls without delay, and detect a vanished peer in about ten seconds even when idle."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # macOS uses the second name
    for name, value in ((idle, _IDLE_S), ("TCP_KEEPINTVL", _PROBE_INTERVAL_S), ("TCP_KEEPCNT", _PROBES)):
        option = getattr(socket, name, None)
        if isinstance(option, int):
            with suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, option, value)


def reset_on_close(sock: Tunable) -> None:
    """Make closing the socket discard the data that the peer has not acknowledged.

    After an ordinary close, the kernel keeps retransmitting that data. A call that was given up could then reach the
    server after newer calls on another connection, and undo them.

    This comes too late if the socket is already closed. uvloop closes it first when the other end abruptly half closes
    a TLS connection, so the calls on such a connection can still run late.
    """
    with suppress(OSError, ValueError):  # the socket is already closed, for which uvloop raises `ValueError`
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


def certificate_names(target: Target) -> list[str]:
    """Return the hosts that the server's certificate may be for, in the order to try them.

    A server that a cluster or Sentinels have announced may also present a certificate for a host in the URL, because
    providers announce addresses that their certificates don't list.
    """
    sentinels = () if target.service is None else target.service.sentinels
    names = dict.fromkeys(
        (target.host, *(host for host, _ in target.other_hosts), *(sentinel.host for sentinel in sentinels))
    )
    return sorted(names, key=lambda name: name != _accepted_names.get(target.address))


def record_accepted(target: Target, name: str) -> None:
    """Make the next connect try `name` first, because trying each name costs a connection."""
    _accepted_names[target.address] = name


def open_socket(target: Target, tls: ssl.SSLContext | None, timeout_s: float) -> socket.socket:
    """Return a connected socket with the given timeout. `tls` overrides the target's options. Raises `OSError`.

    The timeout doesn't cover the DNS lookup, which takes as long as the system's resolver does.
    """
    if target.path is not None:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.settimeout(timeout_s)
            sock.connect(target.path)
        except BaseException:
            sock.close()
            raise
        return sock
    context = tls or (context_for(target.tls) if target.tls is not None else None)
    *names, last = certificate_names(target)
    for name in names if context else ():
        with suppress(ssl.SSLError):
            return _open_tcp(target, context, name, timeout_s)
    return _open_tcp(target, context, last, timeout_s)


def _open_tcp(target: Target, context: ssl.SSLContext | None, name: str, timeout_s: float) -> socket.socket:
    sock = socket.create_connection((target.host, target.port), timeout=timeout_s)
    try:
        tune(sock)
        if context is not None:
            sock = context.wrap_socket(sock, server_hostname=name)
            record_accepted(target, name)
    except BaseException:
        sock.close()
        raise
    return sock


def receive(sock: socket.socket, replies: Reader) -> Answer:
    """Return the next reply, within the socket's timeout. Raises `OSError`."""
    try:
        while (answer := replies.gets()) is NOT_YET:
            if not (data := sock.recv(1 << 16)):
                raise ConnectionError("the server closed the connection")
            replies.feed(data)
    except HiredisError as error:
        raise ConnectionError(f"could not parse the server's reply ({error})") from error
    return answer


def is_tls_timeout(error: Exception) -> bool:
    """Return whether the connection was accepted but the TLS handshake timed out. Only the message shows this."""
    return isinstance(error, TimeoutError) and "handshake" in str(error)


def shut_down(sock: socket.socket) -> None:
    """Wake any thread that is waiting on the socket, and make further use of it fail."""
    with suppress(OSError):
        # Bypass `SSLSocket.shutdown`, which first switches TLS off even though another thread may be writing.
        socket.socket.shutdown(sock, socket.SHUT_RDWR)


class Poll(Protocol):
    """The part of the `select.poll` interface that a connection uses."""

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
        until = math.inf if timeout_ms is None else time.monotonic() + timeout_ms / 1_000
        while True:
            # Wait in short steps, so that Ctrl-C is handled during a long wait.
            step_s = min(max(until - time.monotonic(), 0), system.SIGNAL_POLL_S)
            try:
                readable, writable, _ = select.select(self._reading, self._writing, [], step_s)
            except ValueError:  # the socket is closed, which `select.poll` reports as an event
                return self._reading
            if readable or writable or time.monotonic() >= until:
                return readable + writable


def new_poll() -> Poll:
    """Return an empty poll object: `select.poll`, which accepts any descriptor, or a wrapper of `select` on Windows."""
    return select.poll() if hasattr(select, "poll") else _Select()
