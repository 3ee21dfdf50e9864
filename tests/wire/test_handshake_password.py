"""`EchoMQ(password=...)`: a text, or a function for tokens that expire."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from echomq import EchoMQ
from echomq.errors import ConnectError, InvalidInputError
from support.deployments.sentinel import SentinelServers
from support.servers import Server

PATIENT = "?connect_timeout=20&call_timeout=20"


@pytest.fixture
def guarded(start_server: Callable[..., Server]) -> Server:
    server = start_server()
    issue(server, "first")
    return server


def issue(server: Server, token: str) -> None:
    """Let ann's old token expire, and close her connections, as managed services do."""
    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "reset", "on", f">{token}", "~*", "&*", "+@all")
        client.execute("CLIENT", "KILL", "USER", "ann")


def test_password_can_be_passed_separately_from_the_url(guarded: Server) -> None:
    with EchoMQ(guarded.url.replace("//", "//ann@") + PATIENT, password="first") as mq:
        assert mq.connection().execute("ACL", "WHOAMI") == b"ann"


def test_password_function_is_retried_until_its_token_is_accepted(guarded: Server) -> None:
    tokens = ["first", "", "first", "second"]

    def password() -> tuple[str, str]:
        if not (token := tokens.pop(0)):
            raise OSError("the token service is away")
        return "ann", token

    with EchoMQ(guarded.url + PATIENT, password=password, patience=40) as mq:
        send = mq.job(name="send")(lambda: None)
        send.enqueue()
        issue(guarded, "second")
        assert send.enqueue().state() == "pending"
    assert not tokens


async def test_password_function_never_runs_on_the_event_loop(guarded: Server) -> None:
    threads: list[threading.Thread] = []

    def password() -> str:
        threads.append(threading.current_thread())
        return "first"

    async with EchoMQ(guarded.url.replace("//", "//ann@") + PATIENT, password=password) as mq:
        assert await (await mq.aconnection()).execute("ACL", "WHOAMI") == b"ann"
    assert threading.current_thread() not in threads


@pytest.mark.parametrize("jobs", [1, 20])
def test_a_connection_that_was_logged_out_is_replaced(
    start_sentinels: Callable[..., SentinelServers], jobs: int
) -> None:
    node = start_sentinels(replicas=0, sentinels=0, password="token").primary
    with EchoMQ(f"valkey://{node.address}{PATIENT}", password=lambda: "token", patience=40) as mq:
        send = mq.job(name="send")(lambda: None)
        send.enqueue()
        with socket.fromfd(mq.connection()._connection._sock.fileno(), socket.AF_INET, socket.SOCK_STREAM) as same:
            same.settimeout(40)
            same.sendall(b"RESET\r\n")
            assert same.recv(100) == b"+RESET\r\n"
        mq.enqueue_many(send.s() for _ in range(jobs))
    assert len(node.execute("KEYS", "*:job:*")) == 1 + jobs


def test_bad_password_function_errors_do_not_leak_the_token(guarded: Server) -> None:
    async def awaited() -> str:
        return "hunter2"

    for password, kind, says in (
        (lambda: ("ann", "hunter2"), ConnectError, "refused the credentials that the password function returned"),
        (lambda: 1 / 0, ConnectError, "the password function raised ZeroDivisionError"),
        (lambda: b"hunter2", InvalidInputError, "must return a str or"),
        (b"hunter2", InvalidInputError, "must be a str or a function"),
        (awaited, InvalidInputError, "must be a plain function"),
    ):
        with pytest.raises(kind, match=says) as raised:
            EchoMQ(guarded.url + PATIENT, password=password).connection()
        assert "hunter2" not in str(raised.value)


APP = """
from echomq import EchoMQ

mq = EchoMQ(password=lambda: "token", replicas=1, patience=40)

@mq.job(name="inner")
def inner():
    pass

@mq.job(name="outer", process=True)
def outer():
    inner.after(600).enqueue()
    return mq.backend.connections.options().replicas
"""


@pytest.mark.chaos
def test_worker_and_job_processes_inherit_the_password_function_and_replicas(
    start_sentinels: Callable[..., SentinelServers], tmp_path: Path
) -> None:
    url = start_sentinels(sentinels=1, password="token").url + PATIENT
    (tmp_path / "tasks.py").write_text(APP)
    with EchoMQ(url) as mq:
        job = mq.job(name="outer")(lambda: 0).enqueue()
        worker = ["worker", "tasks:mq", "--burst", "--processes", "2", "--url", url.replace(":token@", "")]
        subprocess.run([sys.executable, "-m", "echomq", *worker], cwd=tmp_path, check=True)
        assert job.get(timeout=0) == 1
