"""A worker warns of a lost replica after ten minutes, and then every ten."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, Worker
from echomq.wire import aconnect
from echomq.worker.checks.missing_data import DataWatch
from echomq.worker.checks.replica_watch import ReplicaWatch
from support.consumer_scene import until

pytestmark = pytest.mark.slow


def warnings(caplog):
    return [message for message in caplog.messages if "the primary main has no replica in sync" in message]


async def set_password(servers, password):
    """Give the replica this password for its primary, and wait until it is cut off or back."""
    primary, replica = servers.nodes
    replica.execute("CONFIG", "SET", "masterauth", password)
    primary.execute("CLIENT", "KILL", "TYPE", "replica")
    await until(lambda: replica.follows(primary) == (not password))


async def test_warning_comes_every_ten_minutes_and_a_replica_that_returns_restarts_the_count(start_sentinels, caplog):
    servers, watch = start_sentinels(sentinels=1), ReplicaWatch()

    async def minutes_with_warning(minutes):
        found = []
        for minute in range(minutes):
            caplog.clear()
            await watch.check(conn)
            found += [minute] * len(warnings(caplog))
        return found

    async with await aconnect(servers.url) as conn:
        await set_password(servers, "wrong")
        assert await minutes_with_warning(29) == [10, 20]
        await set_password(servers, "")
        assert await minutes_with_warning(1) == []
        await set_password(servers, "wrong")
        assert await minutes_with_warning(11) == [10]


async def test_warning_names_the_address_of_a_primary_in_a_cluster(start_cluster, caplog):
    cluster, watch = start_cluster(shards=1, replicas=1), ReplicaWatch()
    await set_password(cluster, "wrong")
    async with await aconnect(cluster.url) as conn:
        for _ in range(11):
            await watch.check(conn)
    assert caplog.text.count(f"the primary {cluster.nodes[0].address} has no replica in sync") == 1


async def test_worker_checks_at_every_sixth_step_of_its_scan_and_warns(start_sentinels, caplog, monkeypatch):
    servers, checks = start_sentinels(sentinels=1), []
    for watch in (DataWatch, ReplicaWatch):

        async def noting(self, conn, check=watch.check):
            checks.append(type(self))
            await check(self, conn)

        monkeypatch.setattr(watch, "check", noting)
    monkeypatch.setattr("echomq.worker.checks.queue_scan.INTERVAL_MS", 1)
    await set_password(servers, "wrong")
    async with EchoMQ(servers.url) as mq:
        mq.job(name="ping")(lambda: None)
        worker = Worker(mq)
        serving = asyncio.create_task(worker.serve())
        await until(lambda: warnings(caplog))
        worker.stop()
        await serving
    after_startup = checks[checks.index(ReplicaWatch) + 1 :]
    assert after_startup[:70] == ([DataWatch] * 6 + [ReplicaWatch]) * 10
    assert checks.index(ReplicaWatch) >= 6
