"""An unreliable network: a proxy in front of each server, used by clients, replicas and Sentinels alike."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress


class Route:
    """The proxy for one server. Other threads set its attributes."""

    def __init__(self, port: int, loop: asyncio.AbstractEventLoop) -> None:
        self._port, self._loop = port, loop
        self._writers: set[asyncio.StreamWriter] = set()
        self.delay_s = 0.0
        self.held: tuple[str, ...] = ()
        """Which of "requests", "replies" and "replication" are currently held back."""

    def reset(self) -> None:
        """Close every connection, discarding data in transit."""

        async def abort() -> None:
            for writer in self._writers:
                writer.transport.abort()

        asyncio.run_coroutine_threadsafe(abort(), self._loop).result()

    async def serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            replies, server = await asyncio.open_connection("127.0.0.1", self._port)
            self._writers |= {client, server}
            await asyncio.gather(self._carry("requests", requests, server), self._carry("replies", replies, client))
            self._writers -= {client, server}
        client.close()

    async def _carry(self, direction: str, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await source.read(1 << 20):
                if direction == "replies" and data.lstrip().startswith((b"+FULLRESYNC", b"+CONTINUE")):
                    direction = "replication"
                due = time.monotonic() + self.delay_s
                while direction in self.held or time.monotonic() < due:
                    await asyncio.sleep(0.01)
                if sink.is_closing():
                    break
                sink.write(data)
        sink.close()


class Network:
    """Runs the proxies in a thread, until the process ends."""

    def __init__(self) -> None:
        self.routes: dict[int, Route] = {}
        """The routes, by the port that each server announces."""
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def proxy(self, port: int) -> int:
        """Start a proxy in front of `port`, and return the proxy's port."""
        route = Route(port, self._loop)
        listener = asyncio.run_coroutine_threadsafe(
            asyncio.start_server(route.serve, "127.0.0.1", 0), self._loop
        ).result()
        front: int = listener.sockets[0].getsockname()[1]
        self.routes[front] = route
        return front
