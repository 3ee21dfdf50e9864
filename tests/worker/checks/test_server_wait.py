"""A worker that starts before its server waits for it, unless waiting cannot help."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from echomq import EchoMQ, Every, Worker, errors
from support.consumer_scene import until
from support.servers import Server, free_port


@pytest.mark.table
@pytest.mark.parametrize(
    ("away", "first_use"), [("down", "claim"), ("down", "schedule"), ("down", "hook"), ("replica", "claim")]
)
async def test_worker_logs_that_it_is_waiting_and_serves_once_the_server_is_up(
    start_server, caplog: pytest.LogCaptureFixture, away: str, first_use: str
) -> None:
    server = start_server()
    if away == "down":
        server.kill9()
    else:
        with server.client() as client:
            client.execute("REPLICAOF", "127.0.0.1", free_port())
    async with EchoMQ(server.url) as mq:
        work = mq.job(name="work", schedule=[Every(hours=1)] if first_use == "schedule" else [])(lambda: 7)
        if first_use == "hook":
            mq.on_startup(work.aenqueue)
        worker = Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        await until(lambda: "waiting for the server: " in caplog.text or serving.done(), "it waits")
        assert not serving.done()
        if away == "down":
            server.start()
        else:
            with server.client() as client:
                client.execute("REPLICAOF", "NO", "ONE")
        assert await (await work.aenqueue()).result(timedelta(seconds=40)) == 7
        assert len(await mq.aschedules()) == (first_use == "schedule")
        worker.stop()
        await serving


async def test_stop_ends_the_wait_for_the_server(tmp_path, caplog: pytest.LogCaptureFixture) -> None:
    mq = EchoMQ(f"unix://{tmp_path}/none")
    mq.job(name="work")(lambda: None)
    worker = Worker(mq)
    serving = asyncio.ensure_future(worker.serve())
    await until(lambda: "waiting for the server: " in caplog.text, "it waits")
    worker.stop()
    assert await serving is None


async def test_fence_mismatch_raises_instead_of_waiting(mq: EchoMQ, server: Server) -> None:
    await mq.aschedules()
    async with EchoMQ(server.url, fence="other") as other:
        other.job(name="work")(lambda: None)
        with pytest.raises(errors.FenceError):
            await Worker(other).serve()


async def test_wrong_password_raises_instead_of_waiting(start_server) -> None:
    async with EchoMQ(start_server(tcp=True).tcp_url.replace("://", "://nobody:wrong@")) as mq:
        mq.job(name="work")(lambda: None)
        with pytest.raises(errors.ConnectError, match="password"):
            await Worker(mq).serve()
