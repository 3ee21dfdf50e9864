"""A loopback proxy that can switch to another server, silently stop forwarding, or lose a reply."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Self

import hiredis

from support.servers import Server, free_port

type Rewrite = Callable[[list[bytes]], list[bytes]]


class Proxy:
    """Forwards each new connection to `server`. With `hides_cluster`, HELLO reports standalone mode.

    `rewrite` gets the words of each command, and returns those that the server gets.
    """

    def __init__(self, server: Server, *, hides_cluster: bool = False, rewrite: Rewrite | None = None) -> None:
        self.server, self._rewrite = server, rewrite
        self._hides_cluster = hides_cluster
        self._listener = socket.create_server(("127.0.0.1", free_port()))  # clients may retry after it closes
        self.url = f"valkey://127.0.0.1:{self._listener.getsockname()[1]}"
        self._sockets: list[socket.socket] = []
        self._forgotten: set[socket.socket] = set()
        self._pumps: list[threading.Thread] = []
        self._instead_of_reply: list[Callable[[], object]] = []
        self._closing = False
        self._accepting = threading.Thread(target=self._accept, daemon=True)

    def forget(self) -> None:
        """Silently stop forwarding the existing connections, as a firewall does."""
        self._forgotten.update(self._sockets)

    def lose_next_reply(self, meanwhile: Callable[[], object] = lambda: None) -> None:
        """In place of the next reply, call `meanwhile` and close that connection."""
        self._instead_of_reply.append(meanwhile)

    def before_request(self, client: socket.socket, data: bytes) -> None:
        """Called with a client's bytes before they are forwarded. A subclass may act on them."""

    def _accept(self) -> None:
        while not self._closing:
            client, behind = self._listener.accept()[0], socket.socket(socket.AF_UNIX)
            self._sockets += (client, behind)
            with suppress(OSError):  # on failure, the forwarding threads close the client's socket
                behind.connect(self.server.socket_path)
            for pair in ((client, behind), (behind, client)):
                self._pumps.append(threading.Thread(target=self._pump, args=pair, daemon=True))
                self._pumps[-1].start()

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        reader = hiredis.Reader()
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if source.family == socket.AF_UNIX and self._instead_of_reply:
                    self._instead_of_reply.pop()()
                    break
                if source.family != socket.AF_UNIX:
                    self.before_request(source, data)
                    if self._rewrite:
                        reader.feed(data)
                        commands = map(self._rewrite, iter(reader.gets, False))
                        data = b"".join(hiredis.pack_command(tuple(words)) for words in commands)
                if self._hides_cluster:
                    data = data.replace(b"mode\r\n$7\r\ncluster", b"mode\r\n$10\r\nstandalone")
                if source not in self._forgotten:
                    sink.sendall(data)
        _shut_down(source, sink)

    def __enter__(self) -> Self:
        self._accepting.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closing = True
        socket.create_connection(self._listener.getsockname()).close()
        self._accepting.join()
        _shut_down(*self._sockets)
        for pump in self._pumps:
            pump.join()
        for each in (self._listener, *self._sockets):
            each.close()


def _shut_down(*sockets: socket.socket) -> None:
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
