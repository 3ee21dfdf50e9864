"""A call that was given up during packet loss does not run when the network recovers."""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import socket
import struct
import termios
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from echomq.protocol.errors import DisconnectedError
from echomq.protocol.keys import keys
from echomq.wire import aconnect, connect
from echomq.wire.resp import raw
from support.deployments.certificates import Authority
from support.own_scripts import key
from support.privileges import drop_incoming_packets
from support.requirements import require_linux
from support.servers import Kind, Server, find_binary, free_port, wait_until

needs_packet_loss = pytest.mark.privileged("socket filters")

OPTIONS = {"lease_node": False, "timeout": 3_600, "call_timeout": 3_600, "connect_timeout": 3_600}
SO_DETACH_FILTER, SO_MEMINFO = 27, 55
LINK_IP = "127.0.0.3"
"""A loopback address that no other test uses.

A link accepts one connection. On 127.0.0.1, that could be another test's client which is still retrying a freed port.
"""


class LossyLink:
    """Relays one TCP connection to a server, and can drop the client's packets, which its kernel then retransmits."""

    def __init__(self, server: Server, port: int, url: str) -> None:
        self.server, self._port = server, port
        self._listener = socket.create_server((LINK_IP, 0))
        self.url = url.format(address=f"{LINK_IP}:{self._listener.getsockname()[1]}")
        self.was_reset = False
        self._thread = threading.Thread(target=self._relay, daemon=True)
        self._thread.start()

    def _relay(self) -> None:
        with self._listener:
            self.client = self._listener.accept()[0]
        with self.client, socket.create_connection(("127.0.0.1", self._port)) as behind:
            replies = threading.Thread(target=self._relay_replies, args=(behind,), daemon=True)
            replies.start()
            try:
                while data := self.client.recv(1 << 16):
                    behind.sendall(data)
            except ConnectionError:
                self.was_reset = True
            with suppress(OSError):
                behind.shutdown(socket.SHUT_WR)
            replies.join()

    def _relay_replies(self, behind: socket.socket) -> None:
        with suppress(OSError):
            while data := behind.recv(1 << 16):
                self.client.sendall(data)

    @contextmanager
    def losing_packets(self):
        drop_incoming_packets(self.client)
        yield
        wait_until(self._dropped_packets, what="a dropped packet")
        # The client's reset is dropped too. A keepalive probe makes its kernel send another.
        self.client.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
        self.client.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        self.client.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 127)
        self.client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self.client.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)

    def _dropped_packets(self) -> int:
        return struct.unpack("9I", self.client.getsockopt(socket.SOL_SOCKET, SO_MEMINFO, 36))[-1]

    def finally_has(self, name: str) -> bool:
        """Wait until nothing more can reach the server, and return whether it has the key `name`."""
        self._thread.join()
        with self.server.client() as client:
            return bool(client.execute("EXISTS", name))


@pytest.fixture(params=["tcp", pytest.param("tls", marks=pytest.mark.extra)])
def link(request, start_server, tmp_path, monkeypatch):
    require_linux("a second loopback address")
    for module in ("blocking_connection", "async_reconnect"):  # after a stall, a ping would be lost in the call's place
        monkeypatch.setattr(f"echomq.wire.connectors.{module}.IDLE_S", 3_600)
    if request.param == "tcp":
        server = start_server(tcp=True)
        return LossyLink(server, server.port, "valkey://{address}")
    if find_binary(Kind.REDIS) is None or shutil.which("openssl") is None:
        pytest.skip("needs openssl and Redis, the one server built with TLS")
    authority, port = Authority(tmp_path), free_port()
    authority.found()
    authority.sign("server", "IP:127.0.0.1")
    options = ["--tls-port", str(port), "--tls-auth-clients", "no"]
    options += ["--tls-cert-file", str(tmp_path / "server.pem"), "--tls-key-file", str(tmp_path / "server.key")]
    server = start_server(Kind.REDIS, module=False, options=options)
    return LossyLink(server, port, "rediss://{address}?ssl_cert_reqs=none")


@pytest.fixture
def name(queue):
    return key(queue, "late")


def wait_until_written(conn) -> None:
    """Wait until the kernel holds unacknowledged data of a blocking connector."""
    sock = conn._connection._sock
    wait_until(lambda: any(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4))), what="a written call")


@needs_packet_loss
def test_blocking_call_that_timed_out_does_not_run_later(link, name):
    with connect(link.url, **OPTIONS) as conn:
        with link.losing_packets(), pytest.raises(DisconnectedError, match="may have run"):
            conn.execute("SET", name, 1, timeout=0.05)
        assert not link.finally_has(name)


@pytest.mark.slow
@needs_packet_loss
def test_interrupted_send_on_the_fast_path_does_not_run_later(link, queue):
    def interrupt():
        wait_until_written(conn)
        while not interrupted.wait(0.01):  # a signal that comes just before a system call does not end the call
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    def raise_once(*_):
        if not handled:
            handled.append(True)
            raise KeyboardInterrupt

    handled, interrupted = [], threading.Event()
    previous = signal.signal(signal.SIGUSR1, raise_once)
    try:
        with connect(link.url, **OPTIONS) as conn, ThreadPoolExecutor() as threads:
            conn.admit(queue, conn.mint(), b"{}")
            threads.submit(interrupt)
            try:
                with link.losing_packets(), pytest.raises(KeyboardInterrupt):
                    conn.admit(queue, job := conn.mint(), b"{}")
            finally:
                interrupted.set()
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert not link.finally_has(keys(queue).job(job))


@pytest.mark.slow
@needs_packet_loss
def test_blocking_call_to_a_replaced_primary_does_not_run_later(link, name):
    with connect(link.url, **OPTIONS) as conn, ThreadPoolExecutor() as threads, link.losing_packets():
        call = threads.submit(conn.execute, "SET", name, 1)
        wait_until_written(conn)
        conn._connection.leave("the Sentinels have chosen another primary")
        assert isinstance(call.exception(), DisconnectedError)
    assert not link.finally_has(name)


@needs_packet_loss
def test_fork_during_a_call_does_not_make_the_parent_reset_its_connection(link, name):
    with connect(link.url, **OPTIONS) as conn, ThreadPoolExecutor() as threads:
        with link.losing_packets():
            call = threads.submit(conn.execute, "SET", name, 1)
            wait_until_written(conn)
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about forking with threads
                if not (child := os.fork()):
                    os._exit(0)  # the hook for forks has closed the child's copy of the socket
            os.waitpid(child, 0)
        call.result()
    assert (link.finally_has(name), link.was_reset) == (True, False)


def test_connection_is_not_reset_after_answered_sends_on_the_fast_path(link, queue):
    with connect(link.url, **OPTIONS) as conn:
        for _ in range(2):
            conn.admit(queue, job := conn.mint(), b"{}")
    assert (link.finally_has(keys(queue).job(job)), link.was_reset) == (True, False)


@needs_packet_loss
async def test_async_call_that_timed_out_does_not_run_later(link, name):
    async with aconnect(link.url, **OPTIONS) as conn:
        with link.losing_packets(), pytest.raises(DisconnectedError, match="may have run"):
            await conn.execute("SET", name, 1, timeout=0.05)
        assert not link.finally_has(name)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["close", "timeout"])
@needs_packet_loss
async def test_cancelled_call_does_not_run_after_its_connection_has_ended(link, name, end):
    async with aconnect(link.url, **OPTIONS) as conn:
        gone = conn._reconnector.connection.gone
        with link.losing_packets():
            call = conn.submit(raw("SET", name, 1), timeout=0.05 if end == "timeout" else 3_600)
            conn.flush()
            call.cancel()
            if end == "close":
                await conn.close()
            await gone
        assert not link.finally_has(name)


@pytest.mark.parametrize("link", ["tcp"], indirect=True)  # with TLS, uvloop closes the socket before it tells us
@needs_packet_loss
async def test_async_call_does_not_run_after_the_peer_has_closed_its_half(link, name):
    async with aconnect(link.url, **OPTIONS) as conn:
        with link.losing_packets():
            call = conn.submit(raw("SET", name, 1))
            conn.flush()
            link.client.shutdown(socket.SHUT_WR)
            with pytest.raises(DisconnectedError, match="may have run"):
                await call
        assert not link.finally_has(name)


@needs_packet_loss
async def test_cancelled_call_on_an_open_connection_runs_before_the_next_call(link, name):
    async with aconnect(link.url, **OPTIONS) as conn:
        with link.losing_packets():
            call = conn.submit(raw("SET", name, 1))
            conn.flush()
            call.cancel()
        assert await conn.execute("DEL", name) == 1
    assert not link.finally_has(name)


@needs_packet_loss
async def test_call_that_nobody_awaits_arrives_before_an_orderly_close(link, name):
    async with aconnect(link.url, **OPTIONS) as conn:
        with link.losing_packets():
            conn.submit(raw("SET", name, 1))
            conn.flush()
    assert (link.finally_has(name), link.was_reset) == (True, False)
