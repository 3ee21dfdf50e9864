"""A worker, its jobs and those who wait for them, while the server is away, silent or replaced."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

import pytest

from echomq import EchoMQ, current_job
from echomq.protocol.replies import State
from echomq.runtime import ConnectionFactory
from echomq.runtime.wakes import bundle_waits, listener
from echomq.worker.worker import Worker
from support.consumer_scene import ConsumerScene, until
from support.proxy import Proxy
from support.servers import Server, free_port, wait_until

StartServer = Callable[..., Server]


@asynccontextmanager
async def serving(mq: EchoMQ) -> AsyncGenerator[None]:
    worker = Worker(mq)
    task = asyncio.ensure_future(worker.serve())
    try:
        yield
    finally:
        worker.stop()
        await task


@pytest.mark.parametrize("sender", ["blocking", "awaited", "another app"])
async def test_reads_switch_to_the_new_primary_after_a_write_detects_failover(
    sender: str, server: Server, start_server: StartServer
) -> None:
    old = start_server()
    with Proxy(old) as proxy, old.client() as client:
        async with EchoMQ(proxy.url) as mq, EchoMQ(proxy.url) as other:
            hello, others_hello = (each.job(name="hello")(lambda: None) for each in (mq, other))
            send = {
                "blocking": lambda: asyncio.to_thread(hello.enqueue),
                "awaited": hello.aenqueue,
                "another app": others_hello.aenqueue,
            }[sender]
            for _ in ("before", "after"):
                job = hello.handle((await send()).id)
                assert await job.astate() is await asyncio.to_thread(job.state) is State.PENDING
                proxy.server = server
                client.execute("REPLICAOF", "127.0.0.1", free_port())


async def test_progress_and_log_calls_during_an_outage_do_not_fail_the_job(
    start_server: StartServer, caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server(aof=True, options=("--appendfsync", "always"))
    async with EchoMQ(server.url, patience=0) as mq:

        @mq.job(name="report", max_attempts=1)
        async def report() -> str:
            job = current_job()
            server.kill9()
            try:
                await job.aprogress(1)
                await job.alog("one")
                await asyncio.to_thread(job.progress, 2)
                await asyncio.to_thread(job.log, "two")
            finally:
                server.start()
            return "done"

        async with serving(mq):
            assert await (await report.aenqueue()).result() == "done"
    assert caplog.text.count("are dropped") == 1


async def test_consumer_retry_delay_does_not_grow_during_an_outage(
    start_server: StartServer, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "echomq")
    server = start_server()
    with ConsumerScene(server, queue) as scene:
        scene.dial = ConnectionFactory(f"{server.url}?connect_timeout=5", timeout=0.001)
        async with scene.consuming(beat_ms=20) as consumer:
            server.kill9()
            await consumer.degraded.reach(4)
            server.start()
            await consumer.beats.next()
    assert "consumer: degraded beat 4, next one in 20 ms" in caplog.text
    assert "consumer: degraded beat 3," not in caplog.text
    assert "consumer: the server is available again" in caplog.text.partition("consumer: degraded beat 4")[2]


@pytest.mark.slow
async def test_worker_with_many_queues_logs_that_the_server_is_back(start_server, caplog):
    caplog.set_level("INFO", "echomq")
    server = start_server()
    mq = EchoMQ(f"{server.url}?call_timeout=0.5&connect_timeout=1", queues=[f"q{n}" for n in range(9)])
    mq.job(name="hello")(lambda: None)
    async with mq, serving(mq):
        await until(lambda: "serving" in caplog.text)
        caplog.clear()
        server.freeze()
        await until(lambda: re.search(r"\+\d+:consumer: degraded beat", caplog.text))
        server.thaw()
        await until(lambda: re.search(r"\+\d+:consumer: the server is available again", caplog.text))


async def test_change_of_primary_behind_an_address_is_a_warning(server, start_server, caplog):
    old = start_server()
    with Proxy(old) as proxy, old.client() as client:
        async with EchoMQ(proxy.url) as mq:
            await mq.aconnection()
            proxy.server = server
            client.execute("REPLICAOF", "127.0.0.1", free_port())
            await mq.remote("hello", queue="default").aenqueue()
    assert [record.levelname for record in caplog.records if "new primary" in record.message] == ["WARNING"]


@pytest.mark.slow
@pytest.mark.parametrize("start", ["start_sentinels", "start_cluster"])
def test_failover_is_a_warning_that_names_the_new_primary(request, start, caplog):
    servers = request.getfixturevalue(start)(replicas=1)
    old = servers.primary_of("default") if start == "start_cluster" else servers.primary
    with EchoMQ(servers.url, patience=40) as mq:
        hello = mq.job(name="hello")(lambda: None)
        hello.enqueue()
        new = servers.fail_over(old)
        wait_until(lambda: hello.enqueue() and " is now " in caplog.text)
    (record,) = (record for record in caplog.records if " is now " in record.message)
    assert (record.levelname, new.address in record.message) == ("WARNING", True)


@pytest.mark.parametrize("queues", [1, 9])
async def test_unresponsive_blpop_connection_is_replaced(
    queues: int, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "BLOCK_S", 0.1)
    monkeypatch.setattr(bundle_waits, "BLOCK_S", 0.1)
    monkeypatch.setattr(bundle_waits, "_SHORT_BLOCK_S", 0.1)
    with Proxy(server) as proxy, server.client() as client:

        def parked() -> set[bytes]:
            return {line.split()[0] for line in client.execute("CLIENT", "LIST").splitlines() if b"cmd=blpop" in line}

        async with EchoMQ(f"{proxy.url}?call_timeout=0.3") as mq:
            for number in range(queues):
                mq.job(name=f"job{number}", queue=f"queue{number}")(lambda: None)
            async with serving(mq):
                await until(parked)
                before = parked()
                proxy.forget()
                await until(lambda: parked() - before, "a new parked connection")
