"""A worker on a few queues shares its connections, and waits for wakes without polling on any kind of server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

import pytest

from echomq import EchoMQ, Worker
from echomq.runtime.wakes import bundle, bundle_waits
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.deployments.managed import NO_ADMIN
from support.proxy import Proxy
from support.servers import Server

QUEUES = [f"q{n}" for n in range(8)]


@pytest.fixture(autouse=True)
def no_beats_and_no_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bundle, "BEAT_MS", 600_000)
    monkeypatch.setattr(bundle_waits, "POLL_FEW_S", 600)
    monkeypatch.setattr(bundle_waits, "POLL_ALL_S", 600)


@asynccontextmanager
async def served(url: str, sender_url: str = "") -> AsyncGenerator[None]:
    """Enter the block once a worker has been woken for each queue, and has had more jobs than slots."""
    mq, sender = (EchoMQ(each, default_queue="q0", queues=QUEUES) for each in (url, sender_url or url))
    ran: list[None] = []
    _, touch = (each.job(name="touch")(lambda: ran.append(None)) for each in (mq, sender))
    worker = Worker(mq, concurrency=1)
    serving = asyncio.ensure_future(worker.serve())
    try:
        for queue in QUEUES * 2:
            await until(lambda: sum(each.idle for each in worker.consumers) == len(QUEUES))
            total = len(ran) + 3
            await asyncio.gather(*(touch.options(queue=queue).aenqueue() for _ in range(3)))
            await until(lambda total=total: len(ran) == total)
        yield
    finally:
        worker.stop()
        await serving
        await asyncio.gather(mq.aclose(), sender.aclose())


async def test_queues_share_two_connections_on_a_single_server(server: Server) -> None:
    with server.client() as raw:
        async with served(server.url):
            clients = raw.execute("CLIENT", "LIST")
            assert (clients.count(b":consumer"), clients.count(b":park")) == (1, 1)


@pytest.mark.repeated
async def test_on_a_cluster_each_queue_blocks_separately_so_senders_need_no_pubsub(cluster: ClusterServers) -> None:
    def connections(role: bytes) -> int:
        return sum(node.execute("CLIENT", "LIST").count(role) for node in cluster.nodes)

    for node in cluster.nodes:
        node.execute("ACL", "SETUSER", "mute", *NO_ADMIN, "resetchannels")
    async with served(cluster.url, f"valkey://mute:pw@{cluster.nodes[0].address}"):
        await until(lambda: (connections(b":consumer"), connections(b":park")) == (3, len(QUEUES) + 1))
    await until(lambda: connections(b":park") == 0)


@pytest.mark.slow
async def test_queues_are_woken_on_a_sharded_service_that_hides_its_cluster(
    start_cluster: Callable[..., ClusterServers],
) -> None:
    (node,) = start_cluster(shards=1).nodes
    with Proxy(node, hides_cluster=True) as service:
        async with served(service.url):
            assert node.execute("CLIENT", "LIST").count(b":consumer") == 1
