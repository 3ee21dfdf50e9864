"""Connecting needs none of the app's threads, and nothing that stops waits for a DNS lookup that hangs."""

from __future__ import annotations

import asyncio
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from echomq import EchoMQ
from echomq.errors import DisconnectedError
from echomq.wire import Connector
from support.servers import wait_until
from support.subprocesses import NOTING, Process, noted


@pytest.mark.table
@pytest.mark.parametrize("need", ["lookup", "password", "sentinels", "cluster"])
async def test_send_connects_while_the_default_executor_is_busy(request, start_server, need):
    if need in ("sentinels", "cluster"):
        mq = EchoMQ(request.getfixturevalue(need).url)
    elif need == "lookup":
        mq = EchoMQ(start_server(tcp=True).tcp_url.replace("127.0.0.1", "localhost"))
    else:
        mq = EchoMQ(start_server().url, password=lambda: "token")
    loop, may_end = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    busy = loop.run_in_executor(None, may_end.wait)
    try:
        job = await mq.remote("hello", queue="default").aenqueue()
        assert (await job.astate(), busy.done()) == ("pending", False)
    finally:
        may_end.set()
        await mq.aclose()


def test_close_does_not_wait_for_another_threads_lookup_and_its_call_is_not_sent(start_server, monkeypatch):
    conn = Connector(start_server(tcp=True).tcp_url)
    look_up, began, may_end = socket.getaddrinfo, threading.Event(), threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *args: (began.set(), may_end.wait(50), look_up(*args))[2])
    with ThreadPoolExecutor(1) as pool:
        ping = pool.submit(conn.execute, "PING")
        began.wait()
        conn.close()
        may_end.set()
    assert (type(ping.exception()), ping.exception().sent, conn.wire) == (DisconnectedError, False, None)


TASKS = f"""{NOTING}
import socket
from echomq.worker.lifecycle import own_process
from echomq.runtime import lease_keeper
from echomq.runtime.consumer import consumer, recording, shutdown
from echomq.runtime.maintenance import chores
from echomq.wire.resp import raw

chores.SIGN_OFF_S = recording.SIGN_OFF_S = consumer.SIGN_OFF_S = shutdown.SIGN_OFF_S = lease_keeper._STOP_S = 0.2
own_process.CLEANUP_TIMEOUT_S = 2
look_up = socket.getaddrinfo

def getaddrinfo(*args, **options):
    if (here / "no dns").exists():
        note("lookups", 0)
        time.sleep(600)
    return look_up(*args, **options)

socket.getaddrinfo = getaddrinfo

@mq.job(name="reads")
def reads() -> None:
    mq.connection()
    note("begun", 0)
    while True:
        mq.connection().run_many([raw("PING")])
        time.sleep(0.01)
"""


@pytest.mark.slow
@pytest.mark.parametrize("deployment", ["server", "sentinels"])
def test_worker_exits_during_a_lookup_and_does_not_claim_to_have_handed_back_its_job(
    request, start_server, queue, tmp_path, deployment
):
    if deployment == "server":
        url = (primary := start_server(tcp=True)).tcp_url
    else:
        url, primary = (servers := request.getfixturevalue(deployment)).url, servers.primary
    with EchoMQ(url) as mq:
        job = mq.remote("reads", queue=queue).enqueue()
    by_name = url.replace("127.0.0.1", "localhost")
    with closing(Process(tmp_path, TASKS, primary, queue, "--grace", "0", url=by_name)) as worker:
        wait_until(lambda: noted(tmp_path / "begun"))
        (tmp_path / "no dns").touch()
        with primary.client() as client:
            client.execute("CLIENT", "KILL", "TYPE", "normal")
        wait_until(lambda: len(noted(tmp_path / "lookups")) >= 2)
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
    assert f"could not hand back job {job.id}" in worker.log
    assert "attempt 1 handed back" not in worker.log
    assert "did not finish within" not in worker.log
