"""A proxy that counts the round trips between a client and its server, or all the nodes of a cluster."""

from __future__ import annotations

import select
import socket
import ssl
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final

from echomq._system import system
from echomq.wire import Source
from echomq.wire.connector_options import TIMEOUT_S
from echomq.wire.server_choice import resolve
from echomq.wire.sockets import open_socket
from echomq.wire.url import Target

_CHUNK: Final = 1 << 16
_POLL_MS: Final = 100


@dataclass(frozen=True, slots=True)
class _RelayedTarget(Target):
    """A target that routes connections to a cluster's other nodes through the relay too."""

    through_relay: Callable[[Target], Target] = field(kw_only=True, compare=False)

    def at(self, host: str, port: int) -> Target:
        return self.through_relay(Target.at(self, host, port))


class CountingRelay:
    """A proxy that counts round trips, and serves as the `echomq.wire.Source` of one connector.

    The connector reaches the proxy without TLS, over a Unix socket if the platform has them and otherwise over
    loopback.
    """

    def __init__(self, where: str | Source | None, tls: ssl.SSLContext | None) -> None:
        self._source = resolve(where)
        self._tls = tls
        self._folder = tempfile.TemporaryDirectory(prefix="echomq-relay-")
        self._ended = threading.Event()
        self._threads: list[threading.Thread] = []
        self._listener_fields: dict[str, dict[str, Any]] = {}
        """Maps each server's address to the `Target` fields (path, or host and port) of the relay's listener for it."""
        self.trips = 0
        """The number of round trips. One starts when the client sends its first data, or sends data after a reply."""

    def prepare(self) -> Target:
        """Return a target that connects to the server through the relay."""
        return self._relayed(self._source.prepare())

    def _relayed(self, target: Target) -> Target:
        if (listener := self._listener_fields.get(target.address)) is None:
            listener = self._listener_fields[target.address] = self._listen(target)
        settings = {target_field.name: getattr(target, target_field.name) for target_field in fields(Target)}
        settings.update(listener, service=None)
        return _RelayedTarget(**settings, through_relay=self._relayed)

    def _listen(self, target: Target) -> dict[str, Any]:
        if system.HAS_UNIX_SOCKETS:
            path = str(Path(self._folder.name) / f"{len(self._listener_fields)}.sock")
            self._start(self._accept, socket.create_server(path, family=socket.AF_UNIX), target)
            return {"path": path}
        listener = socket.create_server(("127.0.0.1", 0))
        self._start(self._accept, listener, target)
        return {"host": "127.0.0.1", "port": listener.getsockname()[1], "tls": None}

    def _start(self, work: Callable[[socket.socket, Target], None], sock: socket.socket, target: Target) -> None:
        thread = threading.Thread(target=work, args=(sock, target), name="echomq-relay", daemon=True)
        thread.start()
        self._threads.append(thread)

    def release(self) -> None:
        """Stop relaying and remove the sockets."""
        self._ended.set()
        for thread in self._threads:
            thread.join()
        self._source.release()
        self._folder.cleanup()

    def _accept(self, listener: socket.socket, target: Target) -> None:
        with listener, suppress(OSError):
            while not self._ended.is_set():
                if select.select((listener,), (), (), _POLL_MS / 1_000)[0]:
                    self._start(self._serve, listener.accept()[0], target)

    def _serve(self, client: socket.socket, target: Target) -> None:
        with client, suppress(OSError), open_socket(target, self._tls, TIMEOUT_S) as server:
            self._forward(client, server)

    def _forward(self, client: socket.socket, server: socket.socket) -> None:
        answered = True
        while not self._ended.is_set():
            request, reply = _read_now(client), _read_now(server)
            if b"" in (request, reply):
                return
            if request:
                self.trips += answered
                answered = False
                server.sendall(request)
            if reply:
                answered = True
                client.sendall(reply)
            if not request and not reply:
                select.select((client, server), (), (), _POLL_MS / 1_000)


def _read_now(sock: socket.socket) -> bytes | None:
    """Read without blocking. Return None if nothing has arrived, and b"" if the peer has closed."""
    sock.setblocking(False)
    try:
        return sock.recv(_CHUNK)
    except BlockingIOError, ssl.SSLWantReadError:
        return None
    finally:
        sock.setblocking(True)
