"""An unreliable network: a proxy in front of each server, used by clients, replicas and Sentinels alike."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Self

_FIRST_BYTES = 300


class Route:
    """The proxy for one server. Other threads set its attributes."""

    def __init__(self, port: int, loop: asyncio.AbstractEventLoop) -> None:
        self._port, self._loop = port, loop
        self._writers: set[asyncio.StreamWriter] = set()
        self.delay_s = 0.0
        self.held: tuple[str, ...] = ()
        """Which of "requests", "replies" and "replication" are currently held back."""
        self.is_cut: Callable[[bytes], bool] = lambda _: False
        """Whether a connection is held back in both directions, given its first requests, which name its client."""

    def reset(self) -> None:
        """Close every connection, discarding data in transit."""
        asyncio.run_coroutine_threadsafe(self.abort(), self._loop).result()

    async def abort(self) -> None:
        for writer in self._writers:
            writer.transport.abort()

    async def serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            replies, server = await asyncio.open_connection("127.0.0.1", self._port)
            self._writers |= {client, server}
            first = bytearray()
            await asyncio.gather(
                self._carry("requests", requests, server, first), self._carry("replies", replies, client, first)
            )
            self._writers -= {client, server}
        client.close()

    async def _carry(
        self, direction: str, source: asyncio.StreamReader, sink: asyncio.StreamWriter, first: bytearray
    ) -> None:
        with suppress(OSError):
            while data := await source.read(1 << 20):
                if direction == "requests":
                    first += data[: _FIRST_BYTES - len(first)]
                if direction == "replies" and data.lstrip().startswith((b"+FULLRESYNC", b"+CONTINUE")):
                    direction = "replication"
                due = time.monotonic() + self.delay_s
                while (
                    direction in self.held or self.is_cut(first) or time.monotonic() < due
                ) and not sink.is_closing():
                    await asyncio.sleep(0.01)
                if sink.is_closing():
                    break
                sink.write(data)
        sink.close()


class Network:
    """Runs the proxies in a thread, until the process or a `with` ends."""

    def __init__(self) -> None:
        self.routes: dict[int, Route] = {}
        """The routes, by the port that each server announces."""
        self._loop = asyncio.new_event_loop()
        self._listeners: list[asyncio.Server] = []
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        async def close() -> None:
            for listener in self._listeners:
                listener.close()
            while len(asyncio.all_tasks()) > 1:
                for route in self.routes.values():
                    await route.abort()
                await asyncio.sleep(0.01)  # polling

        asyncio.run_coroutine_threadsafe(close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def proxy(self, port: int) -> int:
        """Start a proxy in front of `port`, and return the proxy's port."""
        route = Route(port, self._loop)
        listener = asyncio.run_coroutine_threadsafe(
            asyncio.start_server(route.serve, "127.0.0.1", 0), self._loop
        ).result()
        self._listeners.append(listener)
        front: int = listener.sockets[0].getsockname()[1]
        self.routes[front] = route
        return front
