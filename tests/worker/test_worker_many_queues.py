"""A worker on many queues has few connections and threads, leaves idle queues alone, and still misses nothing."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from echomq import EchoMQ, Worker, admin, jobs, mint
from echomq.protocol.keys import keys
from echomq.protocol.many_queues import QueueNeed, check_queues
from echomq.runtime.wakes import bundle
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.deployments.managed import NO_ADMIN
from support.proxy import Proxy
from support.servers import Server, free_port

QUEUES = [f"q{n}" for n in range(20)]


@pytest.fixture(autouse=True)
def two_bundles_that_never_beat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bundle, "BUNDLE_SIZE", 10)
    monkeypatch.setattr(bundle, "BEAT_MS", 600_000)


@pytest.fixture
def quick_beats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bundle, "BEAT_MS", 20)
    monkeypatch.setattr(bundle, "HEARTBEAT_S", 0.04)
    monkeypatch.setattr(bundle, "RETAIN_BEATS", 2)


class Shop:
    def __init__(self, url: str, **options: Any) -> None:
        self.mq = EchoMQ(url, default_queue="q0", queues=QUEUES)
        self.ran: list[int] = []

        @self.mq.job(name="touch")
        def touch() -> None:
            self.ran.append(threading.get_ident())

        @self.mq.job(name="forever")
        async def forever() -> None:
            await asyncio.Event().wait()

        self.touch, self.forever = touch, forever
        self.worker = Worker(self.mq, concurrency=3, **options)

    async def idle(self) -> None:
        await until(lambda: sum(each.idle for each in self.worker.consumers) == len(QUEUES))

    async def runs_jobs_in_every_queue(self) -> None:
        total = len(self.ran) + 3 * len(QUEUES)
        await asyncio.gather(*(self.touch.options(queue=queue).aenqueue() for queue in QUEUES * 2))
        await asyncio.gather(*(self.touch.options(queue=queue).after(seconds=0.05).aenqueue() for queue in QUEUES))
        await until(lambda: len(self.ran) == total)

    @asynccontextmanager
    async def serving(self) -> AsyncGenerator[Shop]:
        task = asyncio.ensure_future(self.worker.serve())
        try:
            await self.idle()
            yield self
        finally:
            self.worker.stop()
            await task
            await self.mq.aclose()


@pytest.mark.slow
async def test_queues_share_connections_and_threads_which_close_on_stop(server: Server) -> None:
    with server.client() as raw:
        async with Shop(server.url).serving() as shop:
            await shop.runs_jobs_in_every_queue()
            await shop.runs_jobs_in_every_queue()
            clients = raw.execute("CLIENT", "LIST")
            assert (clients.count(b":consumer"), clients.count(b":park")) == (2, 2)
            assert len(set(shop.ran)) <= 3
        assert raw.execute("KEYS", "emq:*:workers") == []
        await until(lambda: b"q0+9" not in raw.execute("CLIENT", "LIST"))
        await until(lambda: not any(each.name.startswith("echomq queues") for each in threading.enumerate()))


async def test_burst_ends_when_all_queues_are_empty(server: Server) -> None:
    shop = Shop(server.url, burst=True)
    await asyncio.gather(*(shop.touch.options(queue=queue).aenqueue() for queue in QUEUES[::2] * 4))
    await shop.worker.serve()
    await shop.mq.aclose()
    assert len(shop.ran) == 40


async def test_cancel_interrupts_a_running_job_in_a_bundled_queue(server: Server) -> None:
    async with Shop(server.url).serving() as shop:
        job = await shop.forever.options(queue="q13").aenqueue()
        await until(lambda: shop.worker.consumers[13].in_hand == 1)
        await shop.mq.arun(admin.cancel_job("q13", job.id, reason="enough"))
        await until(lambda: shop.worker.consumers[13].in_hand == 0)


@pytest.mark.usefixtures("quick_beats")
async def test_idle_queues_send_heartbeats_without_running_maintenance_beats(server: Server) -> None:
    with server.client() as raw:
        async with Shop(server.url).serving() as shop:
            key, consumer = keys("q7").workers, shop.worker.consumers[7]
            await until(lambda: raw.execute("DEL", key) == 1)
            await until(lambda: raw.execute("EXISTS", key) == 1)
            beats = consumer.beats.count
            for _ in range(3):
                seen = raw.execute("ZRANGE", key, 0, 0, "WITHSCORES")
                await until(lambda seen=seen: raw.execute("ZRANGE", key, 0, 0, "WITHSCORES") != seen)
            assert consumer.beats.count <= beats + 1


@pytest.mark.usefixtures("quick_beats")
@pytest.mark.parametrize(("state", "where"), [("pending", "pending"), ("scheduled", "schedule")])
async def test_job_added_without_a_wake_notification_still_runs(server: Server, state: str, where: str) -> None:
    k, job_id = keys("q15"), mint()
    with server.client() as raw:
        async with Shop(server.url).serving() as shop:
            raw.execute("HSET", k.job(job_id), "state", state, "attempts", 0, "payload", '{"v":1,"job":"touch"}')
            raw.execute("ZADD", k.base + where, 0, job_id)
            await until(lambda: len(shop.ran) == 1)


@pytest.mark.leaves_unsound("the keys stand for work that does not exist")
def test_check_queues_returns_only_queues_that_need_work(server: Server) -> None:
    shop = Shop(server.url)
    with server.client() as raw, shop.mq as mq:
        shop.touch.options(queue="q0").after(hours=1).enqueue()
        shop.touch.options(queue="q1", lane="ada").enqueue()
        shop.touch.options(queue="q2").enqueue()
        mq.run(admin.pause_queue("q2"))
        shop.touch.options(queue="q3").enqueue()
        mq.run(jobs.claim_many("q3", 1))
        for key in (keys("q4").active, keys("q5").cron, keys("q6").repeat, keys("q10").dead):
            raw.execute("ZADD", key, 1, "x")
        for key in (keys("q7").outbox, keys("q8").owed, keys("q9").schedule):
            raw.execute("RPUSH", key, "x")
        raw.execute("HSET", keys("q10").meta, "dead_max", 0)
        raw.execute("SET", keys("q11").missing, 1)
        raw.execute("ZADD", keys("q12").dead, 0, "x")
        needs = mq.run(check_queues([keys(queue).pending for queue in QUEUES], "w", heartbeat=False, retention=True))
    beats, retentions = [(n, QueueNeed.BEAT) for n in range(4, 10)], [(n, QueueNeed.RETENTION) for n in (10, 11, 12)]
    assert needs == [(1, QueueNeed.CLAIM), *beats, *retentions]


@pytest.mark.leaves_unsound("a job is missing")
@pytest.mark.usefixtures("quick_beats")
async def test_worker_logs_the_missing_jobs_of_an_idle_queue(server, caplog, monkeypatch):
    monkeypatch.setattr(bundle, "RETAIN_BEATS", 1)
    async with Shop(server.url).serving() as shop:
        await shop.idle()
        with server.client() as raw:
            raw.execute("ZADD", keys("q3").schedule, 1, mint())
        await until(lambda: any(line.startswith("queue q3: 1 job or schedule was dropped") for line in caplog.messages))


@pytest.mark.slow
@pytest.mark.usefixtures("quick_beats")
async def test_worker_keeps_serving_after_its_connections_are_killed(server: Server) -> None:
    with server.client() as raw:
        async with Shop(server.url).serving() as shop:
            for line in raw.execute("CLIENT", "LIST").splitlines():
                if b"q0+9" in line:
                    raw.execute("CLIENT", "KILL", "ID", line.split()[0].partition(b"=")[2])
            await shop.runs_jobs_in_every_queue()


async def is_served(url: str, per_call: int = len(QUEUES)) -> None:
    async with Shop(url).serving() as shop:
        await shop.runs_jobs_in_every_queue()
        await shop.idle()
        check = check_queues([keys(q).pending for q in QUEUES[:per_call]], "unknown", heartbeat=True, retention=True)
        assert await shop.mq.arun(check) == [(n, QueueNeed.HEARTBEAT) for n in range(per_call)]


async def runs_a_job_without_a_wake(shop: Shop, server: Server, queue: str) -> None:
    k, job_id, before = keys(queue), mint(), len(shop.ran)
    with server.client() as raw:
        raw.execute("HSET", k.job(job_id), "state", "pending", "attempts", 0, "payload", '{"v":1,"job":"touch"}')
        raw.execute("ZADD", k.pending, 0, job_id)
    await until(lambda: len(shop.ran) > before)


@pytest.mark.slow
async def test_worker_is_woken_on_a_cluster_before_and_after_a_slot_migration(
    cluster: ClusterServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(bundle, "JointWait")
    async with Shop(cluster.url).serving() as shop:
        await shop.runs_jobs_in_every_queue()
        await shop.idle()
        await asyncio.to_thread(cluster.move, "q3")
        await shop.runs_jobs_in_every_queue()
        await until(lambda: all(node.execute("CLIENT", "LIST").count(b"q0+9:") <= 4 for node in cluster.nodes))


@pytest.mark.slow
async def test_cluster_user_without_pubsub_access_falls_back_to_polling(cluster: ClusterServers) -> None:
    for node in cluster.nodes:
        node.execute("ACL", "SETUSER", "deaf", *NO_ADMIN, "resetchannels")
    await is_served(f"valkey://deaf:pw@{cluster.nodes[0].address}", per_call=1)


@pytest.mark.slow
@pytest.mark.usefixtures("quick_beats")
async def test_slot_migration_of_one_queue_does_not_block_polling_of_others(cluster: ClusterServers) -> None:
    async with Shop(cluster.url).serving() as shop:
        move = cluster.begin_move("q1")
        try:
            for queue in QUEUES[2:10]:
                await runs_a_job_without_a_wake(shop, cluster.primary_of(queue), queue)
        finally:
            target = move.finish()
        await runs_a_job_without_a_wake(shop, target, "q1")


@pytest.mark.slow
async def test_queues_are_served_on_a_single_node_or_hidden_cluster(
    start_server: Callable[..., Server], request: pytest.FixtureRequest
) -> None:
    node = start_server(tcp=True, options=("--cluster-enabled", "yes", "--cluster-port", str(free_port())))
    with node.client() as raw:
        raw.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        await until(lambda: b"cluster_state:ok" in raw.execute("CLUSTER", "INFO"))
    await is_served(node.url, per_call=1)
    with Proxy(node, hides_cluster=True) as service:
        await is_served(service.url, per_call=1)
        request.getfixturevalue("quick_beats")
        async with Shop(service.url).serving() as shop:
            assert not (await shop.mq.aconnection()).is_cluster
            await runs_a_job_without_a_wake(shop, node, "q5")


async def test_queues_are_served_with_an_acl_limited_to_their_keys(start_server: Callable[..., Server]) -> None:
    own = start_server(tcp=True)
    allowed = ("+@read", "+@write", "+@scripting", "+@pubsub", "+@blocking", "+@connection", "+time", "+info")
    with own.client() as raw:
        raw.execute("ACL", "SETUSER", "ada", "on", ">pw", "~{emq}:*", *(f"~{keys(q).base}*" for q in QUEUES), *allowed)
    await is_served(f"redis://ada:pw@127.0.0.1:{own.port}")


@pytest.mark.usefixtures("quick_beats")
async def test_history_is_written_for_all_queues_while_the_worker_runs(server: Server) -> None:
    with server.client() as raw:
        async with Shop(server.url).serving() as shop:
            await shop.runs_jobs_in_every_queue()
            await until(lambda: all(raw.execute("KEYS", keys(queue).base + "*history*") for queue in QUEUES))
