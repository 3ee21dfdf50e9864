"""The blocking connector's fast path for enqueueing handles every failure like a normal call."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

import pytest

from echomq.identity.minter import mint
from echomq.protocol.errors import DisconnectedError, ServerFullError
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import jobs, metrics
from echomq.wire import Connector, connect
from support.servers import Server, wait_until
from support.signals import HandlerError, raise_handler_error, signal_handler

StartServer = Callable[..., Server]


def pending(conn: Connector, queue: str) -> int:
    return conn.run(metrics.counts(queue), timeout=30).pending


def test_admit_returns_duplicate_for_an_existing_id(server: Server, queue: str) -> None:
    with connect(server.url) as conn:
        ids = [mint() for _ in range(5)]
        assert [conn.admit(queue, job_id, b"p") for job_id in ids] == [Admission.ADMITTED] * 5
        assert conn.admit(queue, ids[2], b"p") is Admission.DUPLICATE
        assert conn.admit(queue, mint(), b"p") is Admission.ADMITTED
        assert pending(conn, queue) == 6


@pytest.mark.parametrize("payload", [b"", b"%d\r\n\0", "grüß"])
def test_fast_path_preserves_special_characters_in_queue_and_payload(server: Server, queue: str, payload) -> None:
    queue += "-größe%b$14"
    with connect(server.url) as conn:
        first, second = mint(), mint()  # a connection's first send goes the long way
        assert conn.admit(queue, first, payload) is conn.admit(queue, second, payload) is Admission.ADMITTED
        assert conn.run(metrics.row(queue, first))["payload"] == conn.run(metrics.row(queue, second))["payload"]
        assert pending(conn, queue) == 2


def test_a_payload_beyond_the_sockets_buffer_arrives_whole(server: Server, queue: str) -> None:
    with connect(server.url) as conn:
        conn.admit(queue, mint(), b"p")
        for size in (60_000, 65_536, 65_537, 5_000_000):
            job_id = mint()
            assert conn.admit(queue, job_id, b"x" * size) is Admission.ADMITTED
            assert len(conn.run(metrics.row(queue, job_id))["payload"]) == size


def test_partial_socket_writes_send_the_whole_command(server: Server, queue: str) -> None:
    with connect(server.url) as conn:
        conn.admit(queue, mint(), b"p")
        connection = conn._connection
        assert connection is not None
        whole = connection._sock

        class Narrow:
            """Takes ten bytes at a time."""

            def send(self, data: bytes) -> int:
                return whole.send(data[:10])

            def __getattr__(self, name: str) -> object:
                return getattr(whole, name)

        connection._sock = Narrow()  # type: ignore[assignment]
        assert conn.admit(queue, mint(), b"payload") is Admission.ADMITTED
        connection._sock = whole
        assert pending(conn, queue) == 2


def test_server_error_is_raised_and_keeps_the_connection(start_server: StartServer, queue: str) -> None:
    server = start_server()
    with connect(server.url) as conn, server.client() as client:
        conn.admit(queue, mint(), b"p")
        connection = conn._connection
        client.execute("CONFIG", "SET", "maxmemory", 1)
        with pytest.raises(ServerFullError):
            conn.admit(queue, mint(), b"p")
        client.execute("CONFIG", "SET", "maxmemory", 0)
        assert conn.admit(queue, mint(), b"p") is Admission.ADMITTED
        assert conn._connection is connection


def test_scripts_that_were_flushed_are_loaded_again(server: Server, queue: str) -> None:
    with connect(server.url, wire=4) as conn, server.client() as client:
        for _ in range(2):
            assert conn.admit(queue, mint(), b"p") is Admission.ADMITTED
            client.execute("SCRIPT", "FLUSH")
        assert conn.admit(queue, mint(), b"p") is Admission.ADMITTED
        assert pending(conn, queue) == 3


def test_admit_times_out_on_a_frozen_server(start_server: StartServer, queue: str) -> None:
    server = start_server()
    with connect(server.url, call_timeout=0.2, lease_node=False) as conn:
        conn.run(jobs.enqueue(queue, mint(), b"p"), timeout=30)  # after this, `admit` takes its fast path
        server.freeze()
        with pytest.raises(DisconnectedError, match=r"enqueue JOB.*no answer within 0.2 s") as refusal:
            conn.admit(queue, mint(), b"p")
        assert refusal.value.sent
        outage = conn._reachability
        assert outage._failed_at - outage._since >= 0.199, "the outage began with the silence"
        server.thaw()
        assert pending(conn, queue) in (1, 2)


def test_admit_reconnects_after_its_connection_is_killed(server: Server, queue: str) -> None:
    with connect(server.url, name="gone") as conn, server.client() as client:
        conn.admit(queue, mint(), b"p")
        replied_at = time.monotonic()
        client.execute("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
        while time.monotonic() - replied_at <= 50e-6:
            pass  # for so long after a reply, `admit` doesn't check the connection, and a kill can be faster
        assert conn.admit(queue, mint(), b"p") is Admission.ADMITTED
        assert pending(conn, queue) == 2


def test_raising_signal_handler_leaves_no_stale_reply_for_the_next_call(start_server: StartServer, queue: str) -> None:
    server = start_server()
    with signal_handler(raise_handler_error) as ring, connect(server.url) as conn:
        first = mint()
        conn.admit(queue, first, b"p")
        server.freeze()

        def ring_when_busy() -> None:
            wait_until(lambda: conn._busy, what="a send under way")
            ring()

        ringer = threading.Thread(target=ring_when_busy)
        ringer.start()
        with pytest.raises(HandlerError):
            conn.admit(queue, mint(), b"p")
        ringer.join()
        server.thaw()
        assert conn.admit(queue, first, b"p") is Admission.DUPLICATE
