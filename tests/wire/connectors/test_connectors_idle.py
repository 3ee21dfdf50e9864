"""On a connection that something on the way has forgotten, reads are repeated and writes follow a ping."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import pytest

from echomq import jobs, metrics
from echomq.app.inspect.server_memory import is_full
from echomq.errors import ConnectError, DisconnectedError
from echomq.identity import mint
from echomq.protocol.cluster_nodes import IS_CLUSTER
from echomq.protocol.stored_schedules import SchedulePlace, is_marked
from echomq.wire import AsyncConnector, Connector, ConnectorOptions
from echomq.wire.connectors import async_connection, async_reconnect, blocking_connection
from support.own_scripts import count
from support.proxy import Proxy
from support.servers import Server

pytestmark = pytest.mark.parametrize("kind", ["blocking", "awaited"])


@asynccontextmanager
async def running(kind: str, url: str, **options: Any) -> AsyncGenerator[Callable[[Any], Awaitable[Any]]]:
    settings = ConnectorOptions(lease_node=False, **options)
    awaited, blocking = AsyncConnector(url, settings), Connector(url, settings)
    run = awaited.run if kind == "awaited" else partial(asyncio.to_thread, blocking.run)
    try:
        while True:  # a first connect is tried only once, and its limit may be short
            with suppress(ConnectError):
                await (awaited.open() if kind == "awaited" else asyncio.to_thread(blocking.open))
                break
        yield run
    finally:
        await awaited.close()
        blocking.close()


def ping_after(seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (async_reconnect, blocking_connection):
        monkeypatch.setattr(module, "IDLE_S", seconds)


async def test_lost_reply_retries_a_read_but_not_a_write(
    server: Server, queue: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    ping_after(600, monkeypatch)
    with Proxy(server) as proxy:
        async with running(kind, proxy.url) as run:
            job_id = mint()
            await run(jobs.enqueue(queue, job_id, b"payload"))
            for read in (
                lambda: metrics.counts(queue),
                lambda: metrics.row(queue, job_id),
                lambda: is_marked(SchedulePlace(queue, "nightly")),
                lambda: is_full(queue),
                lambda: IS_CLUSTER,
            ):
                answer = await run(read())
                proxy.lose_next_reply()
                assert await run(read()) == answer
            assert await run(count(queue)) == 1
            proxy.lose_next_reply()
            with pytest.raises(DisconnectedError) as lost:
                await run(count(queue))
            assert lost.value.sent
            assert await run(count(queue)) == 3


@pytest.mark.parametrize("forgotten", [False, True])
async def test_write_on_a_long_idle_connection_runs_exactly_once(
    server: Server, queue: str, kind: str, forgotten: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    ping_after(0.1, monkeypatch)
    with Proxy(server) as proxy:
        async with running(kind, proxy.url, connect_timeout=1, patience=30) as run:
            assert await run(count(queue)) == 1
            if forgotten:
                proxy.forget()
            await asyncio.sleep(0.15)  # the rest is what is tested; a longer one does as well
            assert sorted(await asyncio.gather(run(count(queue)), run(count(queue)))) == [2, 3]


async def test_write_after_a_freeze_follows_a_ping_although_the_monotonic_clock_stood_still(
    server, queue, kind, monkeypatch
):
    ping_after(600, monkeypatch)
    with Proxy(server) as proxy:
        async with running(kind, proxy.url, connect_timeout=1, patience=30) as run:
            assert await run(count(queue)) == 1
            proxy.forget()
            for module in (async_connection, blocking_connection):
                monkeypatch.setattr(module, "wall_time", lambda: time.time() + 3_600)
            assert await run(count(queue)) == 2
