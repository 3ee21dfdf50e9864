"""An async connection waits for a DNS lookup that is slower than its other timeouts."""

from __future__ import annotations

import asyncio
import socket
import time
from contextlib import asynccontextmanager

import pytest

from echomq.protocol.errors import ConnectError, EchoMQError
from echomq.wire import AsyncConnector, aconnect
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.connectors import host_addresses
from echomq.wire.resp import raw
from echomq.wire.server_choice import resolve

HOST = "slow.test"
OPTIONS = {"connect_timeout": 60, "call_timeout": 60, "patience": 0, "lease_node": False}


class SlowDnsLoop(asyncio.SelectorEventLoop):
    """A loop on which each lookup of `HOST` takes `lookup_s`. Its clock jumps ahead, so no real time passes."""

    lookup_s = 600
    _skipped_s = 0

    def time(self):
        return time.monotonic() + self._skipped_s

    async def wait_for_name_server(self):
        began = self._skipped_s
        while self._skipped_s < began + self.lookup_s:
            self._skipped_s += 5
            for _ in range(5):  # let the timers that are now due run, and the tasks that they wake
                await asyncio.sleep(0)


@pytest.fixture
def runner(monkeypatch):
    """A runner with a `SlowDnsLoop`. Of the lookups of blocking connections, only the first is slow."""
    monkeypatch.setattr(host_addresses, "LOOKUP_S", 1_000)
    real, real_resolve, looked_up = socket.getaddrinfo, host_addresses.resolve, []
    with asyncio.Runner(loop_factory=SlowDnsLoop) as runner:
        loop = runner.get_loop()

        def wait_for_name_server():
            looked_up.append(HOST)
            asyncio.run_coroutine_threadsafe(loop.wait_for_name_server(), loop).result()

        def getaddrinfo(host, *args, **options):
            if host == HOST and not looked_up:
                wait_for_name_server()
            return real("127.0.0.1" if host == HOST else host, *args, **options)

        def resolve_for_async_connection(target):
            if target.host == HOST:
                wait_for_name_server()
            return real_resolve(target)

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        monkeypatch.setattr(host_addresses, "resolve", resolve_for_async_connection)
        yield runner


def by_name(url):
    assert "127.0.0.1" in url
    return url.replace("127.0.0.1", HOST)


@asynccontextmanager
async def unconnected(url):
    """Yield a connector that connects at its first call, so that the call waits for the lookup."""
    conn = AsyncConnector(resolve(by_name(url)), ConnectorOptions(**OPTIONS))
    try:
        yield conn
    finally:
        await conn.close()


def test_call_survives_a_slow_lookup_at_first_and_after_a_failed_reconnect(runner, start_server):
    server = start_server(tcp=True)

    async def main():
        async with unconnected(server.tcp_url) as conn:
            assert await conn.execute("PING") == b"PONG"
            server.kill9()
            for _ in range(2):
                with pytest.raises(EchoMQError):
                    await conn.execute("PING")
            server.start()
            assert await conn.execute("PING") == b"PONG"

    runner.run(main())


@pytest.mark.parametrize("deployment", ["sentinels", "cluster"])
def test_call_survives_a_slow_lookup_of_a_sentinel_or_a_cluster_node(runner, request, deployment):
    servers = request.getfixturevalue(deployment)

    async def main():
        async with unconnected(servers.url_of_all if deployment == "cluster" else servers.url) as conn:
            assert await conn.execute("PING") == b"PONG"

    runner.run(main())


def test_lookup_that_exceeds_its_limit_names_dns(runner, start_server):
    runner.get_loop().lookup_s = 100_000
    server = start_server(tcp=True)

    async def main():
        await aconnect(by_name(server.tcp_url), **OPTIONS)

    with pytest.raises(ConnectError, match=rf"{HOST}:\d+: the DNS lookup of its name took over 1000 s"):
        runner.run(main())


def test_calls_own_timeout_applies_during_a_lookup_and_names_dns(runner, start_server):
    server = start_server(tcp=True)

    async def main():
        async with unconnected(server.tcp_url) as conn:
            patient = asyncio.ensure_future(conn.execute("PING"))
            with pytest.raises(ConnectError, match="still being looked up, so DNS may be slow"):
                await conn.run(raw("PING"), timeout=30)
            assert await patient == b"PONG"

    runner.run(main())
