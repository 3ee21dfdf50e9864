"""In an outage, a wait for a result ends at its timeout, and threads share their first attempt to connect."""

from __future__ import annotations

import asyncio
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from echomq import EchoMQ, mint
from echomq.app.client import blocking_wait
from echomq.app.client.connections import Connections
from echomq.errors import ConnectError, DisconnectedError, ResultTimeoutError
from echomq.wire.connectors.blocking_connection import BlockingConnection
from support.apps import burst
from support.servers import free_port, wait_until

WAITS = {
    "get": lambda job, timeout: job.get(timeout),
    "result": lambda job, timeout: asyncio.run(job.result(timeout)),
}


def handles_of(mq):
    hello, job_id = mq.job(name="hello")(lambda: None), mint()
    return mq.handle(job_id, queue="default"), mq.handle(job_id), hello.handle(job_id)


@pytest.mark.table
@pytest.mark.parametrize("fault", ["freeze", "kill9"])
@pytest.mark.parametrize(("way", "polls"), [("get", False), ("get", True), ("result", False)])
def test_many_waits_time_out_although_the_app_would_wait_for_its_server(start_server, monkeypatch, fault, way, polls):
    monkeypatch.setattr(blocking_wait, "must_poll", lambda: polls)
    server = start_server()
    with ThreadPoolExecutor(18) as pool, EchoMQ(f"{server.url}?call_timeout=0.1", patience=600) as mq:
        mq.connection()
        getattr(server, fault)()
        waits = [pool.submit(WAITS[way], job, timeout) for job in handles_of(mq) * 3 for timeout in (0.01, 0.15)]
        assert {type(wait.exception()) for wait in waits} == {ResultTimeoutError}


def test_get_returns_a_stored_result_although_reading_it_takes_longer_than_the_timeout(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq, server.client() as client:
        job = mq.job(name="hello")(lambda: "stored").enqueue()
        burst(mq)
        client.execute("CLIENT", "PAUSE", 50)
        assert job.get(0.001) == "stored"


@pytest.mark.parametrize("way", WAITS)
def test_timeout_of_zero_raises_the_connections_error(start_server, way):
    server = start_server()
    with EchoMQ(server.url, patience=0) as mq:
        mq.connection()
        server.kill9()
        for job in handles_of(mq):
            with pytest.raises(DisconnectedError):
                WAITS[way](job, 0)


@pytest.mark.parametrize("way", WAITS)
def test_wait_of_an_app_that_has_never_connected_raises_connect_error(way):
    with EchoMQ(f"valkey://127.0.0.1:{free_port()}") as mq:
        for job in handles_of(mq):
            with pytest.raises(ConnectError):
                WAITS[way](job, 30)


@pytest.mark.parametrize("deployment", ["server", "cluster"])
def test_signal_handler_gets_a_result_in_the_middle_of_another_call(request, monkeypatch, deployment):
    exchange, results = BlockingConnection.exchange, []

    def interrupted(*arguments):
        if threading.current_thread() is threading.main_thread():
            monkeypatch.setattr(BlockingConnection, "exchange", exchange)
            signal.raise_signal(signal.SIGHUP)
        exchange(*arguments)

    with EchoMQ(request.getfixturevalue(deployment).url) as mq:
        job = mq.job(name="seven")(lambda: 7).enqueue()
        burst(mq)
        signal.signal(signal.SIGHUP, lambda *_: results.append(job.get(timeout=1)))
        monkeypatch.setattr(BlockingConnection, "exchange", interrupted)
        assert (job.state(), results) == ("completed", [7])


def test_threads_share_the_error_of_a_first_connect_and_do_not_wait_for_the_next_one(monkeypatch):
    arrived, errors, open_blocking = [], [], Connections._open_blocking
    monkeypatch.setattr(Connections, "_open_blocking", lambda *args: arrived.append(1) or open_blocking(*args))

    def send_twice():
        for _ in range(2):
            with pytest.raises(ConnectError) as raised:
                mq.remote("hello", queue="default").enqueue()
            errors.append(raised.value)

    with ThreadPoolExecutor(16) as pool, socket.create_server(("127.0.0.1", free_port())) as silent:
        mq = EchoMQ(f"valkey://127.0.0.1:{silent.getsockname()[1]}?connect_timeout=600")
        sends = [pool.submit(send_twice) for _ in range(16)]
        wait_until(lambda: len(arrived) == 16)
        silent.accept()[0].close()
        wait_until(lambda: len(arrived) == 32)
        assert len(set(errors)) == 16
    assert [send.exception() for send in sends] == [None] * 16
