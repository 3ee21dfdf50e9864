"""A lane's limits hold on a cluster, among many queues, and when a worker is killed."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest

from echomq import EchoMQ, Worker, current_job
from echomq.protocol.keys import keys
from support.apps import burst
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, noted

TASKS = f"""{NOTING}
from echomq import Worker

@mq.job(name="hold")
async def hold(number):
    note("begun", number)
    await asyncio.Event().wait()

Worker(mq).run()
"""


async def test_lane_rate_and_pause_work_on_a_cluster_with_many_queues(cluster: ClusterServers, queue: str) -> None:
    queues = [f"{queue}-{n}" for n in range(10)]
    starts: dict[str, list[float]] = {name: [] for name in queues[:3]}
    async with EchoMQ(cluster.url, queues=queues, default_queue=queues[0]) as mq:

        @mq.job(name="sync", lane_by="shop", lane_limit=1, lane_rate="2/100ms")
        async def sync(shop: str) -> None:
            starts[current_job().queue].append(time.monotonic())
            await current_job().apause_lane(milliseconds=5)

        await mq.aenqueue_many(sync.options(queue=name).s("acme") for name in starts for _ in range(5))
        began, worker = time.monotonic(), Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        try:
            await until(lambda: all(len(each) == 5 for each in starts.values()))

            async def is_forgotten() -> bool:
                return not await mq.inspect.alanes()

            await until(is_forgotten)
        finally:
            worker.stop()
            await serving
    assert all(at - began > 0.1 * (n // 2) for each in starts.values() for n, at in enumerate(each))


@pytest.mark.slow
def test_job_of_a_killed_worker_still_fills_its_lane_and_its_rerun_counts_against_the_rate(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    ran: list[int] = []

    @mq.job(name="hold", lane="acme", lane_limit=1, lane_rate="3/1h")
    async def hold(number: int) -> None:
        ran.append(number)

    first, *_ = mq.enqueue_many(hold.s(n) for n in range(4))
    program = Process(tmp_path, TASKS, server, queue, command=("tasks.py",))
    try:
        wait_until(lambda: noted(tmp_path / "begun"), what="the first job")
    finally:
        program.close()
    mq.connection().execute("ZADD", keys(queue).active, "XX", 2**50, first.id)
    burst(mq)
    assert ran == []
    mq.connection().execute("HSET", keys(queue).job(first.id), "reprieve", 1)
    mq.connection().execute("ZADD", keys(queue).active, "XX", 1, first.id)
    burst(mq)
    assert ran == [0, 1]
    assert "has spent its rate" in (mq.inspect.lanes()[0].why or "")
