"""Waiting for a result on a cluster while the queue is not served, or moves."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

from echomq import EchoMQ, Job, jobs
from echomq.protocol.keys import keys
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.raw import RawClient
from support.servers import Server, free_port


def node(start_server: Callable[..., Server]) -> Server:
    return start_server(tcp=True, options=("--cluster-enabled", "yes", "--cluster-port", str(free_port())))


async def serves(client: RawClient) -> None:
    await until(lambda: b"cluster_state:ok" in client.execute("CLUSTER", "INFO"), "the cluster")


def slot(client: RawClient, queue: str) -> int:
    found: int = client.execute("CLUSTER", "KEYSLOT", keys(queue).pending)
    return found


@asynccontextmanager
async def sent(server: Server, queue: str) -> AsyncGenerator[tuple[EchoMQ, Job[int]]]:
    """A job on a node that serves every slot."""
    with server.client() as client:
        client.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        await serves(client)
    async with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job
        async def number() -> int:
            return 1

        yield mq, await number.aenqueue()


async def test_result_arrives_after_a_temporary_clusterdown(start_server: Callable[..., Server], queue: str) -> None:
    server = node(start_server)
    async with sent(server, queue) as (mq, job):
        with server.client() as client:
            client.execute("CLUSTER", "DELSLOTS", slot(client, queue))
            waiting = asyncio.ensure_future(job.result())
            await until(lambda: b"errorstat_CLUSTERDOWN:" in client.execute("INFO", "errorstats"), "a look")
            client.execute("CLUSTER", "ADDSLOTS", slot(client, queue))
            await serves(client)
        claimed = await mq.arun(jobs.claim(queue))
        assert claimed is not None
        await mq.arun(jobs.complete(queue, job.id, claimed.attempts, result=b"1", result_ttl_ms=60_000))
        assert await waiting == 1


async def test_result_arrives_after_the_queue_moves_to_another_node(cluster: ClusterServers, queue: str) -> None:
    async with EchoMQ(cluster.url, default_queue=queue, patience=50) as mq:

        @mq.job
        async def number() -> int:
            return 1

        job = await number.aenqueue()
        waiting = asyncio.ensure_future(job.result())
        await asyncio.to_thread(cluster.move, queue)
        claimed = await mq.arun(jobs.claim(queue))
        assert claimed is not None
        await mq.arun(jobs.complete(queue, job.id, claimed.attempts, result=b"1", result_ttl_ms=60_000))
        assert await waiting == 1
