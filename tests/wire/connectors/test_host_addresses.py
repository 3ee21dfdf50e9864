"""An async connection tries each of a host's addresses."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from contextlib import ExitStack

import pytest
import uvloop

from echomq.protocol.backoff import Fixed
from echomq.protocol.discovery import clock
from echomq.wire import aconnect
from echomq.wire.connectors import async_connection, async_reconnect, host_addresses
from support.consumer_scene import until
from support.deployments.certificates import Authority
from support.requirements import require_linux


@pytest.mark.table
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_unresponsive_first_address_is_skipped_and_then_tried_last(server, tmp_path, monkeypatch, new_loop, tls):
    require_linux("127.0.0.2, and a full backlog that is silent")
    monkeypatch.setattr(host_addresses, "_failed", set())
    context, tried, relays = None, [], []
    if tls:
        Authority(tmp_path).found()
        Authority(tmp_path).sign("server", "DNS:localhost")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    open_tcp, within = async_connection.AsyncConnection._open_tcp, async_connection._with_timeout
    monkeypatch.setattr(
        async_connection.AsyncConnection, "_open_tcp", lambda self, ip, tls: tried.append(ip) or open_tcp(self, ip, tls)
    )
    # Only the silent address gets a short timeout, so that a busy machine cannot fail the test.
    monkeypatch.setattr(
        async_connection, "_with_timeout", lambda s, work: within(0.05 if tried == ["127.0.0.2"] else s, work)
    )

    def two_addresses(_, *args, look_up=socket.getaddrinfo):
        return [info for ip in ("127.0.0.2", "127.0.0.1") for info in look_up(ip, *args)]

    async def forward(reader, writer):
        while data := await reader.read(1 << 16):
            writer.write(data)
        writer.close()

    async def relay(reader, writer):
        replies, commands = await asyncio.open_unix_connection(server.socket_path)
        relays.append(asyncio.gather(forward(reader, commands), forward(replies, writer)))

    async def connect_twice():
        async with await asyncio.start_server(relay, "127.0.0.1", 0, ssl=context) as front:
            port = front.sockets[0].getsockname()[1]
            sockets.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
            sockets.enter_context(socket.create_connection(("127.0.0.2", port)))
            monkeypatch.setattr(socket, "getaddrinfo", two_addresses)
            url = f"valkeys://localhost:{port}?ssl_ca_certs={tmp_path}/ca.pem" if tls else f"valkey://localhost:{port}"
            for _ in range(2):
                conn = await aconnect(url, lease_node=False)
                assert await conn.execute("PING") == b"PONG"
                await conn.close()
            await asyncio.gather(*relays)

    with ExitStack() as sockets, asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(connect_twice())
    assert tried == ["127.0.0.2", "127.0.0.1", "127.0.0.1"]


async def test_connects_through_a_getaddrinfo_wrapper_that_takes_no_keywords(start_server, monkeypatch):
    server, look_up, hosts = start_server(tcp=True), socket.getaddrinfo, []

    def ipv4_only(host, port, _family, *args):
        hosts.append(host)
        return look_up("127.0.0.1", port, socket.AF_INET, *args)

    monkeypatch.setattr(socket, "getaddrinfo", ipv4_only)
    async with await aconnect(f"valkey://localhost:{server.port}") as conn:
        assert await conn.execute("ECHO", "hello") == b"hello"
    assert hosts == ["localhost"]


async def test_reconnect_that_fails_with_a_foreign_error_pauses_and_recovers(start_server, monkeypatch):
    server, attempts = start_server(tcp=True), []

    def refuse(*_):
        attempts.append(time.monotonic())
        raise ValueError("private addresses are not allowed")

    async with await aconnect(f"valkey://localhost:{server.port}", timeout=60) as conn:
        with server.client() as client, monkeypatch.context() as patch:
            patch.setattr(socket, "getaddrinfo", refuse)
            patch.setattr(async_reconnect, "RECONNECT", Fixed(30))
            client.execute("CLIENT", "KILL", "TYPE", "normal")
            reply = asyncio.ensure_future(conn.run(clock(), timeout=60))
            await until(lambda: len(attempts) >= 3)
        assert await reply > 0
    assert attempts[2] - attempts[0] > 0.05
