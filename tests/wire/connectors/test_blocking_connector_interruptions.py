"""A signal handler's exception never passes for the network's, and a call releases only the lock that it acquired.

`tests/app/client/test_interrupted_calls.py` interrupts an app's calls on a sound connection.
"""

from __future__ import annotations

import errno
import gc
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from echomq import mint
from echomq.protocol.errors import EchoMQError
from echomq.wire import connect
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.connectors.blocking_connection import ask_once
from echomq.wire.handshake import handshake
from echomq.wire.network_errors import SilenceError, is_network_error
from echomq.wire.resp import raw
from echomq.wire.url import parse_url
from support.interruption_points import interrupted_at_each_point
from support.servers import wait_until

# A socket that is interrupted just after its creation, or just before it is closed, is left to the garbage collector.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")

CALLS = {
    "admit": lambda conn, queue: conn.admit(queue, mint(), b""),
    "execute": lambda conn, _: conn.execute("PING"),
}


@pytest.fixture
def other_thread():
    with ThreadPoolExecutor(1) as thread:
        yield thread


@pytest.fixture
def collects_garbage():
    yield
    gc.collect()


def assert_not_lost_by_the_connection(raised, place):
    """An `Exception` may be lost elsewhere: before the socket is open, or in an optional question of the handshake."""
    assert raised is not None or not place.startswith("BlockingConnection."), place


@contextmanager
def after_first_acquire(handler):
    """Run `handler` just after this thread's next attempt to acquire a reentrant lock, as a signal handler can."""

    def profile(_, event, function):
        if event == "c_return" and function.__qualname__ == "RLock.acquire":
            sys.setprofile(None)
            handler()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


def test_errors_of_the_network_are_told_from_those_of_a_time_limit():
    network = [SilenceError(), ConnectionError("closed"), ssl.SSLError("bad record"), OSError(errno.EHOSTUNREACH, "")]
    handlers = [TimeoutError(), TimeoutError("too slow"), OSError("too slow"), KeyboardInterrupt(), ValueError()]
    assert list(filter(is_network_error, network + handlers)) == network


@pytest.mark.slow
@pytest.mark.parametrize("error_class", [TimeoutError, OSError])
def test_interrupted_reconnect_ends_the_call_and_frees_the_lock(server, other_thread, collects_garbage, error_class):
    with connect(server.url, lease_node=False, patience=10) as conn, server.client() as client:

        def close_connection():
            client.execute("CLIENT", "KILL", "ID", conn.execute("CLIENT", "ID"))

        for place, raised in interrupted_at_each_point(lambda: conn.execute("PING"), error_class, close_connection):
            assert_not_lost_by_the_connection(raised, place)
            assert not isinstance(raised, EchoMQError) or not place.startswith("BlockingConnection."), place
            assert other_thread.submit(conn.execute, "ECHO", "other").result() == b"other", place


@pytest.mark.slow
@pytest.mark.parametrize("method", ["open", "suspend"])
def test_interrupted_open_or_close_frees_the_lock(server, other_thread, collects_garbage, method):
    with ExitStack() as stack:
        used = []

        def prepare():
            used.append(stack.enter_context(connect(server.url, lease_node=False)))

        for place, raised in interrupted_at_each_point(lambda: getattr(used[-1], method)(), KeyboardInterrupt, prepare):
            assert isinstance(raised, KeyboardInterrupt), place
            lock = used[-1]._connection_lock
            assert other_thread.submit(lambda lock=lock: lock.acquire(False) and not lock.release()).result(), place
            assert not used[-1].internal_is_used_by_this_thread(), place


@pytest.mark.slow
def test_temporary_connection_does_not_take_an_interruption_for_a_server_that_is_down(server, collects_garbage):
    target, options = parse_url(server.url), ConnectorOptions()

    def ask():
        ask_once(target, handshake(target, name=options.name, fence=options.fence), options, [raw("PING")])

    for place, raised in interrupted_at_each_point(ask, TimeoutError, ask):
        if place.startswith(("BlockingConnection._send", "BlockingConnection._wait")):
            assert type(raised) is TimeoutError, place


@pytest.mark.slow
@pytest.mark.parametrize("error_class", [TimeoutError, OSError])
@pytest.mark.parametrize("state", ["not yet subscribed", "subscribed", "due for a ping"])
def test_subscription_does_not_take_an_interruption_for_its_own_timeout(
    server, queue, collects_garbage, state, error_class
):
    with connect(server.url, lease_node=False) as conn, ExitStack() as stack:
        used = []

        def prepare():
            stack.close()
            used.append(conn.subscribe(queue))
            stack.push(used[-1]) if state == "not yet subscribed" else stack.enter_context(used[-1])
            if state == "due for a ping":
                used[-1]._ping_at = 0

        seconds = 0.01 if state == "due for a ping" else 0  # without time left, it doesn't ping
        for place, raised in interrupted_at_each_point(lambda: used[-1].get(seconds), error_class, prepare):
            assert_not_lost_by_the_connection(raised, place)


@pytest.mark.parametrize("kind", CALLS)
def test_call_keeps_its_lock_when_a_handler_makes_a_call_that_fails(server, queue, other_thread, kind):
    is_locked = []
    with connect(server.url, lease_node=False) as conn:

        def handler():
            with pytest.raises(EchoMQError, match="unknown command"):
                conn.execute("NONSENSE")
            is_locked.append(not other_thread.submit(conn._connection_lock.acquire, False).result())

        CALLS[kind](conn, queue)
        with after_first_acquire(handler):
            CALLS[kind](conn, queue)
        assert is_locked == [True]
        assert other_thread.submit(conn.execute, "PING").result() == b"PONG"


@pytest.mark.parametrize("kind", CALLS)
def test_call_that_is_interrupted_as_it_finds_the_lock_taken_leaves_the_holder_alone(server, queue, other_thread, kind):
    def handler():
        raise KeyboardInterrupt

    with connect(server.url, lease_node=False) as conn, server.client() as client:
        holder = other_thread.submit(conn.execute, "BLPOP", key := f"emq:{{{queue}}}:wake", 0, timeout=None)
        try:
            wait_until(lambda: b"blocked_clients:1" in client.execute("INFO", "clients"))
            with pytest.raises(KeyboardInterrupt), after_first_acquire(handler):
                CALLS[kind](conn, queue)
        finally:
            client.execute("LPUSH", key, "woken")
        assert holder.result() == [key.encode(), b"woken"]


@pytest.mark.parametrize("kind", CALLS)
def test_call_that_joins_the_backlog_as_the_holder_finishes_is_woken(server, queue, kind):
    replies = []
    with connect(server.url, lease_node=False, call_timeout=3600) as conn:
        waiter = threading.Thread(target=lambda: replies.append(conn.execute("PING")), daemon=True)

        def profile(_, event, function):
            if event == "c_call" and function.__qualname__ == "RLock.release":
                sys.setprofile(None)
                threading.setprofile(note_waiting)
                waiter.start()
                is_waiting.wait()

        def note_waiting(_, event, function):
            if event == "c_call" and function.__qualname__ == "SimpleQueue.get":
                is_waiting.set()

        is_waiting = threading.Event()
        CALLS[kind](conn, queue)
        sys.setprofile(profile)
        try:
            CALLS[kind](conn, queue)
        finally:
            sys.setprofile(None)
            threading.setprofile(None)
        waiter.join()
    assert replies == [b"PONG"]
