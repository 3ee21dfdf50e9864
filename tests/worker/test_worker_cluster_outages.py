"""A primary that is dead or silent holds up only its own queues."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from itertools import count, islice
from typing import Any

import pytest

from echomq import EchoMQ, Every, Worker
from echomq.protocol.keys import keys
from echomq.runtime import connection_factory
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers, slot_of

SLOTS = 4


class Scene:
    """An app with `far_queues` on the primary `far`, and the queue `near` on another. No call times out."""

    def __init__(self, cluster: ClusterServers, far_queues: int = 1) -> None:
        self.far, self.home = cluster.nodes[0], cluster.primary_of("emq")
        self.far_queues = list(islice((name for n in count() if slot_of(name := f"far-{n}") < 5000), far_queues))
        self.near = cluster.queue_on(self.home)
        self.mq = EchoMQ(f"{self.home.tcp_url}?call_timeout=600", default_queue=self.near, queues=self.far_queues)
        self.running: list[str] = []
        self.most_running = self.ticks = 0
        self.go = asyncio.Event()

        @self.mq.job(name="hold")
        async def hold(where: str) -> None:
            self.running.append(where)
            self.most_running = max(self.most_running, len(self.running))
            try:
                await self.go.wait()
            finally:
                self.running.remove(where)

        @self.mq.job(name="tick")
        async def tick() -> None:
            self.ticks += 1

        self.hold, self.tick = hold, tick

    @asynccontextmanager
    async def serving(self, **options: Any) -> AsyncGenerator[Worker]:
        worker = Worker(self.mq, queues=[*self.far_queues, self.near], concurrency=SLOTS, **{"grace": 0} | options)
        task = asyncio.ensure_future(worker.serve())
        try:
            yield worker
        finally:
            if self.far.frozen:
                self.far.thaw()
            worker.stop()
            await task
            await self.mq.aclose()


@pytest.fixture
def own_cluster(start_cluster: Callable[..., ClusterServers], monkeypatch: pytest.MonkeyPatch) -> ClusterServers:
    """A cluster whose nodes a worker waits for longer than the test lasts."""
    patient = {"timeout": 600, "connect_timeout": 2}
    for name in ("connect", "aconnect"):
        real = getattr(connection_factory, name)
        monkeypatch.setattr(connection_factory, name, lambda where, real=real, **own: real(where, **own | patient))
    return start_cluster()


@pytest.mark.slow
async def test_claim_on_an_unresponsive_primary_frees_its_slots_without_exceeding_concurrency(
    own_cluster: ClusterServers,
) -> None:
    scene = Scene(own_cluster)
    (far_queue,) = scene.far_queues
    for _ in range(2 * SLOTS):
        await scene.hold.options(queue=far_queue).aenqueue("far")
    async with scene.serving(order="strict") as worker:
        await until(lambda: len(scene.running) == SLOTS)
        scene.far.freeze()
        scene.go.set()  # so the worker claims for all its slots
        scene.go.clear()
        for _ in range(SLOTS):
            await scene.hold.aenqueue("near")
        await until(lambda: scene.running == ["near"] * SLOTS)
        scene.far.thaw()
        await until(lambda: worker.consumers[0].tally.released or scene.most_running > SLOTS)
        scene.go.set()
        await until(lambda: sum(each.tally.completed for each in worker.consumers) == 3 * SLOTS)
    assert scene.most_running == SLOTS


@pytest.mark.slow
async def test_many_queues_on_a_dead_primary_do_not_starve_a_healthy_queue(own_cluster: ClusterServers) -> None:
    scene = Scene(own_cluster, far_queues=400)
    await scene.mq.aenqueue_many(scene.hold.options(queue=queue).s("far") for queue in scene.far_queues)
    async with scene.serving(order="strict"):
        await until(lambda: len(scene.running) == SLOTS)
        scene.far.kill9()
        scene.go.set()
        await scene.tick.aenqueue()
        await until(lambda: scene.ticks, seconds=45)


@pytest.mark.slow
async def test_leases_on_other_primaries_are_renewed_while_one_is_frozen(own_cluster: ClusterServers) -> None:
    scene = Scene(own_cluster)
    await scene.hold.options(queue=scene.far_queues[0]).aenqueue("far")
    job = await scene.hold.aenqueue("near")

    def lease_ends_ms() -> float:
        return float(scene.home.execute("ZSCORE", keys(scene.near).active, job.id))

    async with scene.serving(lease=16):
        await until(lambda: len(scene.running) == 2)
        scene.far.freeze()
        first = lease_ends_ms()
        await until(lambda: lease_ends_ms() > first + 1_000)
        assert int(scene.home.execute("TIME")[0]) * 1_000 < first - 1_000  # or it is the sweep's reprieve


@pytest.mark.slow
async def test_stop_notice_reaches_other_primaries_when_one_is_dead(own_cluster: ClusterServers) -> None:
    scene = Scene(own_cluster)
    await scene.hold.options(queue=scene.far_queues[0]).aenqueue("far")
    job = await scene.hold.aenqueue("near")
    async with scene.serving(grace=600) as worker:
        await until(lambda: len(scene.running) == 2)
        scene.far.kill9()
        worker.stop()
        await until(lambda: scene.home.execute("HGET", keys(scene.near).job(job.id), "run") == b"1 stopping")


@pytest.mark.slow
async def test_worker_starting_with_a_frozen_primary_serves_the_other_queues(own_cluster: ClusterServers) -> None:
    scene = Scene(own_cluster, far_queues=2)
    scene.mq.job(name="report", queue=scene.far_queues[0], schedule=Every(hours=1))(lambda: None)
    await scene.tick.aenqueue()
    scene.far.freeze()
    async with scene.serving(order="strict"):
        await until(lambda: scene.ticks)
