"""Concurrent calls from threads share a round trip, and each gets its own result or error."""

from __future__ import annotations

import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

import pytest

from echomq import metrics, mint
from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import ConnectError, DisconnectedError, EchoMQError, ServerError
from echomq.wire import Connector, connect
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.connectors.blocking_connection import AwaitedReply
from echomq.wire.resp import raw
from support.own_scripts import count
from support.proxy import Proxy
from support.servers import Server, wait_until
from support.signals import HandlerError, raise_handler_error, signal_handler

THREADS = 12
NEVER_S = 3_600
"""The timeout of calls that a test holds up on purpose."""


def echo(text: str) -> Call[Reply]:
    return raw("ECHO", text)


def pop(queue: str, name: str = "wake") -> Call[Reply]:
    """Blocks until something is pushed; whatever was sent behind it waits in the server."""
    return raw("BLPOP", f"emq:{{{queue}}}:{name}", 0)


def parked(server: Server) -> None:
    with server.client() as client:
        wait_until(lambda: b"blocked_clients:1" in client.execute("INFO", "clients"), what="a parked client")
        client.execute("PING")  # the server may answer INFO before it writes that client's earlier replies


@contextmanager
def busy(server: Server, conn: Connector, queue: str) -> Iterator[None]:
    """While another thread has the connection."""
    thread = threading.Thread(target=conn.run, args=(pop(queue),), kwargs={"timeout": None}, daemon=True)
    thread.start()
    parked(server)
    try:
        yield
    finally:
        with server.client() as client:
            client.execute("LPUSH", f"emq:{{{queue}}}:wake", "1")
        thread.join()


class Callers:
    """Threads that run one call each, and their results."""

    def __init__(self, conn: Connector, *calls: Call[Any]) -> None:
        self._conn = conn
        self._outcomes: list[object] = [None] * len(calls)
        self._threads = [threading.Thread(target=self._run, args=each, daemon=True) for each in enumerate(calls)]
        for waiting, thread in enumerate(self._threads):
            thread.start()
            wait_until(lambda: len(conn._backlog) > waiting, what="a call that waits")  # noqa: B023  (at once)

    def _run(self, place: int, call: Call[Any]) -> None:
        try:
            self._outcomes[place] = self._conn.run(call)
        except EchoMQError as error:
            self._outcomes[place] = error

    def outcomes(self) -> list[object]:
        for thread in self._threads:
            thread.join()
        return self._outcomes


def reads(server: Server) -> int:
    with server.client() as client:
        return int(client.execute("INFO", "stats").split(b"total_reads_processed:")[1].split()[0])


def test_calls_from_waiting_threads_share_a_round_trip(server: Server, queue: str) -> None:
    with connect(server.url, call_timeout=NEVER_S) as conn:
        with busy(server, conn, queue):
            callers = Callers(conn, *(echo(str(n)) for n in range(THREADS)))
            before = reads(server)
        assert callers.outcomes() == [str(n).encode() for n in range(THREADS)]
        assert reads(server) - before < THREADS


def test_server_error_reaches_only_the_thread_that_caused_it(server: Server, queue: str) -> None:
    with connect(server.url, call_timeout=NEVER_S) as conn:
        with busy(server, conn, queue):
            callers = Callers(conn, echo("a"), raw("NOSUCHCOMMAND"), echo("b"))
        first, refused, last = callers.outcomes()
        assert (first, last) == (b"a", b"b")
        assert isinstance(refused, ServerError)


def test_each_caller_of_a_lost_round_trip_gets_a_separate_error(
    start_server: Callable[..., Server], queue: str
) -> None:
    server = start_server()
    with connect(server.url, timeout=1, connect_timeout=30, call_timeout=NEVER_S) as conn:
        conn.run(count(queue))  # a script's first call is sent alone
        with busy(server, conn, queue):
            callers = Callers(conn, echo("a"), pop(queue, "never"), count(queue), count(queue))
        parked(server)
        server.kill9()
        first, *lost = callers.outcomes()
        assert first == b"a"
        assert all(isinstance(each, DisconnectedError) and each.sent for each in lost)
        assert len(set(map(id, lost))) == 3


def test_call_that_times_out_waiting_for_the_connection_is_not_sent(server: Server, queue: str) -> None:
    with connect(server.url, call_timeout=0.2, lease_node=False) as conn:
        with busy(server, conn, queue):
            with pytest.raises(DisconnectedError, match="another thread's call") as refusal:
                conn.run(count(queue))
            assert not refusal.value.sent
        assert conn.run(count(queue), timeout=30) == 1


def test_fast_path_does_not_use_an_idle_connection_whose_lock_another_thread_holds(server, queue):
    with connect(server.url, call_timeout=NEVER_S) as conn, ThreadPoolExecutor(1) as other_thread:
        conn.admit(queue, mint(), b"")
        with conn._connection_lock:
            sending = other_thread.submit(conn.admit, queue, mint(), b"")
            wait_until(lambda: conn._backlog or sending.done())
            assert not sending.done()
            assert conn.run(echo("sends the backlog too")) == b"sends the backlog too"
        assert sending.result() == "admitted"


@pytest.mark.parametrize("timeout", [None, NEVER_S, 0.01])
def test_call_with_its_own_timeout_waits_that_long_for_the_connection_without_polling(server, queue, timeout):
    attempts = []

    def count_attempts(_, event, function):
        if event == "c_call" and function.__qualname__ == "RLock.acquire":
            attempts.append(function)

    with (
        connect(server.url) as conn,
        ThreadPoolExecutor(1, initializer=sys.setprofile, initargs=[count_attempts]) as pool,
    ):
        with busy(server, conn, queue):
            waiting = pool.submit(conn.run, echo("late"), timeout=timeout)
            if timeout == 0.01:
                assert "another thread's call has held the connection" in str(waiting.exception())
            wait_until(lambda: len(attempts) >= 2)
        assert timeout == 0.01 or waiting.result() == b"late"
    assert len(attempts) == 2


def test_interrupted_sender_fails_only_the_sent_writes_of_other_callers(server: Server, queue: str) -> None:
    with signal_handler(raise_handler_error) as ring, connect(server.url, call_timeout=NEVER_S) as conn:

        def ring_when_parked() -> None:
            wait_until(lambda: len(conn._backlog) == 5, what="the main thread's call waits")
            with server.client() as client:
                client.execute("LPUSH", f"emq:{{{queue}}}:wake", "1")
            wait_until(lambda: not conn._backlog, what="the main thread's turn")
            parked(server)
            ring()

        holder = threading.Thread(target=conn.run, args=(pop(queue),), kwargs={"timeout": None}, daemon=True)
        holder.start()
        parked(server)
        # The second count is not sent yet, because the first call of a script on a connection goes alone.
        callers = Callers(conn, pop(queue, "never"), raw("EXISTS", queue), count(queue), count(queue))
        ringer = threading.Thread(target=ring_when_parked, daemon=True)
        ringer.start()
        with pytest.raises(HandlerError):
            conn.run(count(queue))  # the last in the backlog gets the lock next
        popped, read, sent_write, unsent_write = callers.outcomes()
        assert [(type(error), error.sent) for error in (popped, sent_write)] == [(DisconnectedError, True)] * 2
        assert (read, unsent_write) == (0, 1)
        ringer.join()
        holder.join()
        assert conn.run(count(queue)) == 2


def test_write_is_not_repeated_if_its_sender_is_interrupted_right_after_the_socket_took_it(server):
    class Interrupted(socket.socket):
        def send(self, data):
            super().send(data)
            raise HandlerError

    with connect(server.url, call_timeout=NEVER_S) as conn:
        connection = conn._connection
        connection._sock = Interrupted(fileno=connection._sock.detach())
        with pytest.raises(HandlerError):
            connection.ask([echo("written")], NEVER_S)
        assert connection.unsent() == set()


@pytest.mark.parametrize("tries_in_backlog", [1, 3])
def test_sender_interrupted_while_it_reconnects_leaves_the_reads_and_unsent_writes_of_others_to_them(
    server, queue, monkeypatch, tries_in_backlog
):
    monkeypatch.setattr("echomq.wire.connectors.blocking_connector._TRIES_IN_BACKLOG", tries_in_backlog)
    has_rung, interrupted = threading.Event(), threading.Event()
    key = f"emq:{{{queue}}}:n"
    read = raw("GET", key)  # a read whose reply is lost doesn't fail yet: the sender reconnects to repeat it
    reading: list[Future[list[Reply | EchoMQError]]] = []

    class Interrupting(Proxy):
        def before_request(self, client: socket.socket, data: bytes) -> None:
            if has_rung.is_set():
                return
            if b"HELLO" in data and not reading:  # the main thread has the lock, and will send the backlog too
                reading.append(pool.submit(conn.run_many, [read, metrics.counts(queue), count(queue)]))
                wait_until(lambda: conn._backlog, what="the other thread's calls wait")
            elif key.encode() in data:
                self.lose_next_reply()
            elif b"HELLO" in data:
                has_rung.set()
                ring()
                interrupted.wait()

    with signal_handler(raise_handler_error) as ring, ThreadPoolExecutor(1) as pool, Interrupting(server) as proxy:
        options = ConnectorOptions(timeout=NEVER_S, connect_timeout=NEVER_S, call_timeout=NEVER_S, lease_node=False)
        with closing(Connector(proxy.url, options)) as conn:
            with pytest.raises(HandlerError):
                conn.run(read)
            interrupted.set()
            value, counts, written = reading[0].result()
    assert (value, counts.pending, written) == (None, 0, 1)


@pytest.mark.parametrize(("tries_in_backlog", "can_reconnect"), [(1, True), (3, True), (3, False)])
def test_bulk_send_keeps_the_results_that_it_had_when_its_sender_was_interrupted(
    start_server, queue, monkeypatch, tries_in_backlog, can_reconnect
):
    monkeypatch.setattr("echomq.wire.connectors.blocking_connector._TRIES_IN_BACKLOG", tries_in_backlog)
    server, key = start_server(), f"emq:{{{queue}}}:n"
    with (
        signal_handler(raise_handler_error) as ring,
        ThreadPoolExecutor(3) as pool,
        server.client() as client,
        connect(server.url, call_timeout=NEVER_S, lease_node=False) as conn,
    ):

        def ring_after_the_first_reply():
            wait_until(lambda: len(conn._backlog) == 2, what="the main thread's call waits")
            client.execute("LPUSH", f"emq:{{{queue}}}:wake", "1")
            wait_until(first_call.waiter.done)
            client.execute("CONFIG", "SET", "requirepass", "" if can_reconnect else "secret")
            ring()

        pool.submit(conn.run, pop(queue), timeout=None)
        parked(server)
        bulk = pool.submit(conn.run_many, [raw("INCR", key), pop(queue, "never"), raw("GET", key)])
        wait_until(lambda: conn._backlog, what="the bulk send waits")
        first_call = conn._backlog[0][0][0]
        pool.submit(ring_after_the_first_reply)
        with pytest.raises(HandlerError):
            conn.run(echo("main"))  # the last in the backlog gets the lock next
        written, popped, read = bulk.result()
        client.execute("CONFIG", "SET", "requirepass", "")
        assert (written, type(popped), client.execute("GETDEL", key)) == (1, DisconnectedError, b"1")
        assert read == b"1" if can_reconnect else isinstance(read, ConnectError)


def test_call_without_a_result_holds_an_error_and_no_private_value():
    reply = AwaitedReply()
    assert (reply.done(), type(reply.value), reply.value.sent) == (False, DisconnectedError, True)


def test_a_signal_handler_may_call_while_its_thread_waits_for_the_connection(server: Server, queue: str) -> None:
    replies: list[Reply] = []
    with (
        connect(server.url, call_timeout=NEVER_S) as conn,
        signal_handler(lambda: replies.append(conn.run(echo("handler")))) as ring,
    ):

        def ring_then_release() -> None:
            wait_until(lambda: len(conn._backlog) == 1, what="the main thread's call waits")
            ring()
            wait_until(lambda: len(conn._backlog) == 2, what="its handler's call waits")
            with server.client() as client:
                client.execute("LPUSH", f"emq:{{{queue}}}:wake", "1")

        holder = threading.Thread(target=conn.run, args=(pop(queue),), kwargs={"timeout": None}, daemon=True)
        holder.start()
        parked(server)
        ringer = threading.Thread(target=ring_then_release, daemon=True)
        ringer.start()
        assert conn.run(echo("main")) == b"main"
        ringer.join()
        holder.join()
        assert replies == [b"handler"]


def test_call_succeeds_if_another_thread_empties_the_backlog_just_before_it_is_taken(server: Server) -> None:
    class EmptiedAfterEachCheck(deque):  # as can happen without the GIL
        def __bool__(self) -> bool:
            return True

    with connect(server.url) as conn:
        conn._backlog = EmptiedAfterEachCheck()
        assert conn.run(echo("sent")) == b"sent"
