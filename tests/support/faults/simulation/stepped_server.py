"""Talks to the real server in steps, so that its speed has no effect on a run.

Each simulated connection has a real one. A step ends only when the server has sent everything that the step caused,
including published messages and the replies to blocked clients.
"""

from __future__ import annotations

import fcntl
import select
import termios
from collections.abc import Callable
from socket import AF_UNIX, socket

import hiredis

from support.raw import RawClient

_LARGE_REPLY = 32_768
"""The server writes about 64 KB to a client in each pass of its event loop, so more may follow a reply of this size."""
_SORTED_SCAN = "local page = redis.call('SCAN', unpack(ARGV)); table.sort(page[2]); return page"
"""Sorts the result of SCAN, whose order differs between server processes."""


def _pack(words: list[bytes]) -> bytes:
    return hiredis.pack_command(("EVAL_RO", _SORTED_SCAN, 0, *words[1:]) if words[0] == b"SCAN" else tuple(words))


class SteppedServer:
    def __init__(self, path: str) -> None:
        self.client = RawClient(path, timeout=None)
        self._path = path
        self._poll = select.epoll()
        self._receivers: dict[int, tuple[socket, Callable[[bytes], None]]] = {}

    def reset(self) -> None:
        self.client.execute_all([("FLUSHALL",), ("CONFIG", "SET", "maxmemory", 0)])

    def connect(self, on_data: Callable[[bytes], None]) -> socket:
        connection = socket(AF_UNIX)
        connection.connect(self._path)
        self._poll.register(connection, select.EPOLLIN)
        self._receivers[connection.fileno()] = connection, on_data
        return connection

    def disconnect(self, connection: socket) -> None:
        del self._receivers[connection.fileno()]
        connection.close()
        self.ping()

    def execute(self, connection: socket, commands: list[list[bytes]]) -> None:
        """Return when the server has read the commands. It runs them before it reads anything else."""
        connection.sendall(b"".join(map(_pack, commands)))
        while any(fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4))):
            self.ping()

    def ping(self) -> None:
        """Wait for a new pass of the server's event loop. The previous pass has then sent its replies."""
        self.client.execute("PING")

    def finish_step(self) -> None:
        """Deliver everything that the server has sent, to the oldest connection first."""
        received: dict[int, bytes] = {}
        has_more = True
        while has_more:
            self.ping()
            has_more = False
            for descriptor, _ in self._poll.poll(0):
                data = self._receivers[descriptor][0].recv(_LARGE_REPLY)
                received[descriptor] = received.get(descriptor, b"") + data
                has_more |= len(data) == _LARGE_REPLY
            if has_more:
                self.ping()  # a pass in which the server writes the next part
        for descriptor, (_, on_data) in self._receivers.items():
            if descriptor in received:
                on_data(received[descriptor])
