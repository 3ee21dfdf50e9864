"""Every way of sending, while the server is demoted, busy, silent or away, or a reply is lost."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, Job, flow
from echomq.errors import ConnectError, DisconnectedError, EnqueueManyError, InvalidInputError, ServerError
from echomq.wire.connectors.async_reconnect import Reconnector
from echomq.wire.connectors.blocking_connection import BlockingConnection
from echomq.worker.worker import Worker
from support.consumer_scene import until
from support.proxy import Proxy
from support.servers import Server, free_port

StartServer = Callable[..., Server]

every_way = pytest.mark.parametrize("way", ["blocking", "threads", "awaited", "concurrent", "bulk", "awaited bulk"])
both_ways = pytest.mark.parametrize("way", ["blocking", "awaited"])


def hello_of(mq: EchoMQ) -> Any:
    @mq.job(name="hello")
    def hello() -> None: ...

    return hello


@asynccontextmanager
async def connected(url: str, patience: float = 600) -> AsyncGenerator[Any]:
    async with EchoMQ(url, patience=patience) as mq:
        mq.connection()
        await mq.aconnection()
        yield hello_of(mq)


async def send(way: str, job: Any) -> list[Job[None]]:
    mq = job.s().job.mq
    if way == "bulk":
        return await asyncio.to_thread(mq.enqueue_many, [job.s()] * 3)
    if way == "awaited bulk":
        return await mq.aenqueue_many([job.s()] * 3)
    one = job.aenqueue if way in ("awaited", "concurrent") else lambda: asyncio.to_thread(job.enqueue)
    return await asyncio.gather(*(one() for _ in range(3 if way in ("threads", "concurrent") else 1)))


def ask(server: Server, *words: Any) -> Any:
    with server.client() as client:
        return client.execute(*words)


def stored(server: Server, place: str = "pending") -> set[str]:
    return {each.decode() for each in ask(server, "ZRANGE", f"emq:{{default}}:{place}", 0, -1)}


def ids(sent: list[Job[None]]) -> set[str]:
    assert not any(job.duplicate for job in sent)
    return {job.id for job in sent}


def demote(server: Server) -> None:
    ask(server, "REPLICAOF", "127.0.0.1", free_port())


@pytest.mark.table
@every_way
async def test_send_reconnects_to_the_new_primary_after_a_demotion(
    way: str, server: Server, start_server: StartServer
) -> None:
    old = start_server()
    with Proxy(old) as proxy:
        async with connected(proxy.url) as hello:
            demote(old)
            sending = asyncio.ensure_future(send(way, hello))
            await until(lambda: b"cmdstat_hello:calls=2," not in ask(old, "INFO", "commandstats"), "a new connect")
            proxy.server = server
            assert ids(await sending) == stored(server)


async def test_worker_reconnects_to_the_new_primary_after_a_demotion(server: Server, start_server: StartServer) -> None:
    old = start_server()
    with Proxy(old) as proxy:
        async with connected(proxy.url) as hello:
            worker = Worker(hello.mq)
            serving = asyncio.ensure_future(worker.serve())
            await (await hello.aenqueue()).result()
            proxy.server = server
            demote(old)
            await (await hello.aenqueue()).result()
            assert ask(server, "HGET", "emq:{default}:metrics:completed", "count") == b"1"
            worker.stop()
            await serving


@both_ways
async def test_writable_replica_allows_reads_but_not_sends_or_workers(way: str, start_server: StartServer) -> None:
    server = start_server(options=["--replica-read-only", "no"])
    async with connected(server.url) as hello:
        first = await hello.aenqueue()
        state = await first.astate()
    demote(server)
    async with connected(server.url, patience=0) as hello:
        assert await hello.handle(first.id).astate() == state
        with pytest.raises(ConnectError, match="is a replica"):
            await send(way, hello)
        with pytest.raises(ConnectError, match="is a replica"):
            await hello.mq.connection_factory().aconnect("worker")
    assert stored(server) == {first.id}


@pytest.mark.table
@both_ways
async def test_send_is_retried_after_a_busy_error(way: str, start_server: StartServer) -> None:
    server = start_server(options=["--busy-reply-threshold", "1"])
    async with connected(server.url) as hello, connected(server.url, patience=0.1) as impatient:
        with server.client() as client:
            script = asyncio.ensure_future(asyncio.to_thread(ask, server, "EVAL", "while true do end", 0))
            await until(lambda: "BUSY" in str(client.execute_all([("PING",)])), "a busy server")
            sending = asyncio.ensure_future(send(way, hello))
            with pytest.raises(ServerError, match="BUSY"):
                await send(way, impatient)
            client.execute("SCRIPT", "KILL")
        assert ids(await sending) == stored(server)
        await asyncio.gather(script, return_exceptions=True)


@every_way
async def test_send_is_retried_after_a_misconf_error(way: str, start_server: StartServer) -> None:
    server = start_server(options=["--save", "3600 1", "--hz", "100"])
    async with connected(server.url) as hello:
        (server.folder / "dump.rdb").mkdir()
        ask(server, "BGSAVE")
        await until(lambda: b"rdb_last_bgsave_status:err" in ask(server, "INFO", "persistence"), "a failed save")
        sending = asyncio.ensure_future(send(way, hello))
        await until(lambda: b"MISCONF" in ask(server, "INFO", "errorstats"), "a refusal")
        ask(server, "CONFIG", "SET", "save", "")
        assert ids(await sending) == stored(server)
        assert b"cmdstat_hello:calls=2," in ask(server, "INFO", "commandstats")


async def test_send_replaces_an_unresponsive_connection(server: Server) -> None:
    with Proxy(server) as proxy:
        async with connected(f"{proxy.url}?call_timeout=0.3") as hello:
            proxy.forget()
            ways = await asyncio.gather(
                *(send(way, hello) for way in ("threads", "concurrent", "bulk", "awaited bulk"))
            )
            assert ids([job for sent in ways for job in sent]) == stored(server)


async def test_unresponsive_subscription_is_restored(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    # The short timeout is for the pings. A first SUBSCRIBE that misses it would raise.
    submit, exchange = Reconnector.submit, BlockingConnection.exchange
    with Proxy(server) as proxy:
        async with connected(f"{proxy.url}?call_timeout=0.3") as hello:
            conn = await hello.mq.aconnection()
            monkeypatch.setattr(Reconnector, "submit", lambda self, call, _, **more: submit(self, call, 40, **more))
            monkeypatch.setattr(BlockingConnection, "exchange", lambda self, calls, _: exchange(self, calls, 40))
            async with conn.subscribe("emq:{default}:events") as awaited:
                with hello.mq.connection().subscribe("emq:{default}:events") as blocking:
                    monkeypatch.undo()
                    proxy.forget()
                    await until(lambda: blocking.get(0.005) or (blocking.restored and awaited.restored))


@every_way
async def test_a_send_whose_reply_is_lost_makes_one_job(way: str, server: Server) -> None:
    with Proxy(server) as proxy:
        async with connected(proxy.url) as hello:
            proxy.lose_next_reply()
            assert ids(await send(way, hello)) == stored(server)
            proxy.lose_next_reply()
            assert ids(await send(way, hello.options(lane="a").after(hours=1))) == stored(server, "schedule")


@both_ways
@pytest.mark.parametrize(
    "options", [{"result_ttl": timedelta(0)}, {"result_ttl": timedelta(seconds=1)}, {"dedup": Dedup("k", replace=True)}]
)
async def test_lost_reply_raises_disconnected_error_if_resending_could_duplicate(
    way: str, options: Any, server: Server
) -> None:
    with Proxy(server) as proxy:
        async with connected(proxy.url) as hello:
            proxy.lose_next_reply()
            with pytest.raises(DisconnectedError, match="may have run") as lost:
                await send(way, hello.options(**options))
            assert lost.value.sent


async def test_lost_flow_reply_is_not_reported_as_duplicate_or_unsent(start_server: StartServer) -> None:
    server = start_server()
    with Proxy(server) as proxy:
        async with connected(proxy.url, patience=0) as hello:
            both = flow(hello.s(), [hello.s()])
            proxy.lose_next_reply()
            assert not (await both.aenqueue()).job.duplicate
            assert len(stored(server)) == 1
            proxy.lose_next_reply(server.kill9)
            with pytest.raises(DisconnectedError) as lost:
                await both.aenqueue()
            assert lost.value.sent


async def test_enqueue_many_resends_only_idempotent_jobs_after_a_lost_reply(server: Server) -> None:
    with Proxy(server) as proxy:
        async with connected(proxy.url) as hello:
            proxy.lose_next_reply()
            with pytest.raises(EnqueueManyError) as lost:
                await hello.mq.aenqueue_many([hello.s(), hello.options(result_ttl=timedelta(0)).s(), hello.s()])
            assert list(lost.value.errors) == [1]


@both_ways
async def test_sends_fail_fast_across_the_app_once_patience_has_run_out(way: str, start_server: StartServer) -> None:
    server = start_server()
    with Proxy(server) as proxy:
        async with connected(proxy.url, patience=0.2) as hello:
            proxy.lose_next_reply(server.kill9)
            with pytest.raises(DisconnectedError, match=r"unavailable since .* UTC") as lost:
                await send(way, hello)
            assert lost.value.sent, "the first try may have run, though the repeat did not"
            await hello.mq.aclose()
            for later in ("blocking", "awaited"):
                before = len(proxy._sockets)
                with pytest.raises(DisconnectedError, match="unavailable since") as lost:
                    await send(later, hello)
                assert not lost.value.sent
                assert len(proxy._sockets) - before <= 4, "one try, and at most one more that ends the patience"
            server.start()
            assert ids(await send(way, hello)) == stored(server)


@both_ways
async def test_send_with_infinite_patience_waits_for_a_server_restart(way: str, start_server: StartServer) -> None:
    server = start_server()
    async with connected(server.url, patience=math.inf) as hello:
        await hello.mq.aclose()
        server.kill9()
        with ThreadPoolExecutor() as threads:
            sending = threads.submit(asyncio.run, send(way, hello))
            server.start()
        assert ids(sending.result()) == stored(server)


@both_ways
async def test_first_connection_failure_raises_without_waiting_for_patience(way: str, server: Server) -> None:
    async with EchoMQ(f"unix://{server.folder}/none", patience=timedelta(hours=1)) as mq:
        with pytest.raises(ConnectError):
            await send(way, hello_of(mq))


@pytest.mark.parametrize("bad", [-1, "soon", True, None, float("nan")])
def test_invalid_patience_and_timeouts_are_rejected(bad: Any) -> None:
    with pytest.raises(InvalidInputError, match="patience="):
        EchoMQ(patience=bad)
    for name in ("connect_timeout", "call_timeout"):
        with pytest.raises(InvalidInputError, match=f"{name}=.*seconds"):
            EchoMQ(f"unix:///s?{name}={bad}")
