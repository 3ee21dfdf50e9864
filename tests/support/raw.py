"""A minimal blocking client, with which tests inspect a server independently.

It shares no code with `echomq.wire`, so a bug there cannot hide itself.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from types import TracebackType
from typing import Any, Self

import hiredis

Word = str | bytes | int | float


class ReplyError(Exception):
    """The server answered with an error; its text is the message."""


class RawClient:
    """One RESP2 connection that returns strings as undecoded bytes."""

    def __init__(self, address: str | tuple[str, int], timeout: float | None = 60.0) -> None:
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_STREAM)
        self._socket.settimeout(timeout)
        self._reader = hiredis.Reader(replyError=ReplyError, protocolError=ReplyError)
        try:
            self._socket.connect(address)
        except BaseException:
            self._socket.close()
            raise

    def send(self, *words: Word) -> None:
        """Send a command without waiting for its reply."""
        self._socket.sendall(hiredis.pack_command(words))

    def send_all(self, commands: Iterable[Iterable[Word]]) -> None:
        """Send many commands at once, without waiting for their replies."""
        self._socket.sendall(b"".join([hiredis.pack_command(tuple(words)) for words in commands]))

    def receive(self) -> Any:
        """The next reply; an error is returned, not raised."""
        while (reply := self._reader.gets()) is False:
            data = self._socket.recv(65536)
            if not data:
                raise ConnectionError("the server closed the connection")
            self._reader.feed(data)
        return reply

    def execute(self, *words: Word) -> Any:
        """Send a command and return its reply, or raise `ReplyError`."""
        self.send(*words)
        reply = self.receive()
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def execute_all(self, commands: Iterable[Iterable[Word]]) -> list[Any]:
        """Send commands as a pipeline and return their replies. Errors are returned, not raised."""
        commands = list(commands)
        self.send_all(commands)
        return [self.receive() for _ in commands]

    def now_ms(self) -> int:
        """The server's clock."""
        seconds, micros = self.execute("TIME")
        return int(seconds) * 1000 + int(micros) // 1000

    def calls(self) -> dict[str, int]:
        """How often the server has run each command, for clients and in their scripts."""
        lines = self.execute("INFO", "commandstats").decode().splitlines()
        pairs = (line[8:].split(":", 1) for line in lines if line.startswith("cmdstat_"))
        return {name: int(stats.partition("calls=")[2].split(",")[0]) for name, stats in pairs}

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
