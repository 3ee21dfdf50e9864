"""With the default URL, calls wait for the replicas that keep up, and cost nothing where there are none."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta

import pytest

from echomq import EchoMQ, Every, Worker, cron, flow, jobs, mint
from echomq.errors import DisconnectedError, ReplicationError, ServerError
from echomq.protocol.verbs.repeat import Registration
from echomq.wire import aconnect, connect, in_sync, replication
from echomq.wire.replicated_calls import replicated_read
from echomq.wire.resp import raw
from support.apps import burst
from support.consumer_scene import until
from support.deployments.sentinel import SentinelServers
from support.replica_scenes import PATIENT, calls_of, frozen, has, start_backup, wait_for_offsets
from support.schedule_syncs import sync
from support.servers import wait_until

pytestmark = pytest.mark.usefixtures("start_sentinels")  # so that these run on every kind of server


@pytest.fixture(scope="module")
def three():
    with SentinelServers(replicas=2, sentinels=0) as running:
        wait_for_offsets(running.primary, 2)
        yield running


@pytest.fixture(autouse=True)
def never_leaving_out(monkeypatch):
    """However busy the machine, no replica is left out. `test_in_sync_faults.py` is about that."""
    monkeypatch.setattr(in_sync, "_LEAVE_OUT_S", 600)


@pytest.fixture
def strict(monkeypatch):
    """A call that a replica doesn't confirm fails at once with `patience=0`."""
    monkeypatch.setattr(replication, "LEAST_PATIENCE_S", 0)
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)


@pytest.fixture
def rarely_asking(monkeypatch):
    monkeypatch.setattr(in_sync, "_READ_EVERY_S", 600)
    monkeypatch.setattr(in_sync, "_RECENT_S", 600)


def test_every_kind_of_send_waits_for_the_last_replica(three, queue, strict):
    primary = three.primary
    with EchoMQ(three.url + PATIENT, patience=0, default_queue=queue) as mq, frozen(three.nodes[2]):
        send, other = mq.job(name="send")(lambda: None), mq.job(name="other", queue=f"{queue}-2")(lambda: None)
        for way in (
            send.enqueue,
            send.enqueue,
            send.after(60).enqueue,
            flow(send.s(), [other.s()]).enqueue,
            lambda: asyncio.run(send.aenqueue()),
        ):
            with pytest.raises(
                ReplicationError, match=r"of 2 replicas confirmed it, so a failover may lose it"
            ) as raised:
                way()
            assert has(primary, queue, raised.value.id)
        for _ in ("new", "unchanged"):
            with pytest.raises(ReplicationError):
                send.every(hours=1, name="hourly").register()
            assert [schedule.name for schedule in mq.schedules()] == ["hourly"]


async def test_concurrent_sends_return_once_a_late_replica_has_them(three, queue, strict):
    primary, _, late = three.nodes
    async with EchoMQ(three.url + PATIENT, patience=50, default_queue=queue) as mq:
        send = mq.job(name="send")(lambda: None)
        with frozen(late):
            waits, sending = calls_of("wait", primary), []
            for turn in range(1, 5):
                sending += [asyncio.ensure_future(send.aenqueue()) for _ in range(3)]
                await until(lambda turn=turn: calls_of("wait", primary) > waits + turn)
            assert not any(each.done() for each in sending)
        assert all(has(late, queue, job.id) for job in await asyncio.gather(*sending))


def test_repeated_send_waits_for_the_first_one(three, queue, strict):
    url, call = three.url + PATIENT, jobs.enqueue(queue, mint(), b"")
    with connect(url, replicas=0) as first, connect(url, patience=0, lease_node=False) as second:
        second.run_many([jobs.enqueue_in(queue, mint(), b"", delay_ms=3_600_000)])  # this lists the queue
        with frozen(three.nodes[1]):
            first.run(call)
            with pytest.raises(ReplicationError):
                second.run(call)


async def test_worker_neither_starts_nor_completes_a_job_that_a_replica_lacks(three, queue, strict, caplog):
    runs, may_end = [], asyncio.Event()
    async with (
        EchoMQ(three.url + PATIENT, replicas=0, default_queue=queue) as hasty,
        EchoMQ(three.url + PATIENT, default_queue=queue) as mq,
    ):

        async def send(number: int) -> None:
            runs.append(number)
            await may_end.wait()

        job, _ = (app.job(name="send", result_ttl=0)(send) for app in (hasty, mq))
        worker = Worker(mq, concurrency=2, lease=timedelta(seconds=6))
        serving = asyncio.ensure_future(worker.serve())
        first = await job.aenqueue(0)
        await until(lambda: runs)
        (consumer,) = worker.consumers
        with frozen(three.nodes[1]):
            await job.aenqueue(1)
            await until(lambda: "too few replicas confirmed a claim" in caplog.text)
            waits = calls_of("wait", three.primary)
            may_end.set()
            await until(lambda: calls_of("wait", three.primary) > waits + 2)
            assert (runs, consumer.tally.completed) == ([0], 0)
        await until(lambda: consumer.tally.completed == 2)
        worker.stop()
        await serving
        assert not three.primary.execute("KEYS", f"*{first.id}*"), "result_ttl=0 keeps nothing"


async def test_connector_says_whether_it_waits(three, server, cluster, queue):
    wait_for_offsets(cluster.primary_of(queue), 1)
    for url, expected in {
        three.url: True,
        cluster.url: True,
        f"{three.url}?replicas=0": False,
        server.url: False,
    }.items():
        async with aconnect(url) as conn:
            await conn.run(jobs.enqueue(queue, mint(), b""))
            assert conn.internal_waits_for_replicas == expected, url


def test_each_primary_of_a_cluster_waits_for_its_own_replica(cluster, strict):
    with connect(cluster.url + PATIENT, patience=0) as conn:
        for primary in cluster.primaries:
            wait_for_offsets(primary, 1)
            call = jobs.enqueue(cluster.queue_on(primary), mint(), b"")
            with frozen(*cluster.replicas_of(primary)), pytest.raises(ReplicationError, match=primary.address):
                conn.run(call)


def test_server_without_replicas_is_asked_once_and_never_in_the_handshake(start_server, rarely_asking):
    with EchoMQ(start_server().url, default_queue="q") as mq:
        conn, send = mq.connection(), mq.job(name="send")(lambda: None)

        def asked():
            stats = conn.execute("INFO", "commandstats").decode()
            assert "cmdstat_wait" not in stats
            return int(stats.partition("cmdstat_info:calls=")[2].partition(",")[0])

        before = asked()
        connect(mq.backend.connections.server.source()).close()
        assert asked() == before + 1
        for _ in range(5):
            send.enqueue()
        assert conn._connection.pipeline.is_ready(jobs.enqueue("q", mint(), b"").script, 0), "sends take the fast path"
        asyncio.run(send.aenqueue())
        assert asked() == before + 3


async def test_claim_on_a_server_without_replicas_takes_one_round_trip(start_server, monkeypatch):
    monkeypatch.setattr(in_sync, "_READ_EVERY_S", 0)
    async with aconnect(start_server().url, lease_node=False) as conn:
        await conn.run(jobs.claim_many("q", 1))
        await conn.run(jobs.enqueue("q", mint(), b""))
        claim = conn.submit(jobs.claim_many("q", 1))
        conn.flush()
        assert [entry.call.verb for entry in conn._reconnector.connection.pipeline.sent] == ["claim", "info"]
        assert len((await claim).jobs) == 1


def test_cluster_without_replicas_gets_no_wait(start_cluster, new_sender, queue, rarely_asking):
    cluster = start_cluster()
    send = new_sender(cluster.url)
    for _ in range(5):
        send()
    assert calls_of("wait", cluster.primary_of(queue)) == 0


@pytest.mark.slow
def test_first_replica_of_a_single_server_is_waited_for_without_a_reconnect(start_sentinels, new_sender, strict):
    primary, replica = (start_sentinels(replicas=0, sentinels=0).primary for _ in range(2))
    send = new_sender(f"valkey://{primary.address}", patience=30)
    send()
    connection = send.mq.connection()._connection
    replica.execute("REPLICAOF", "127.0.0.1", primary.port)
    send.send_until_it_counts(1)
    with ThreadPoolExecutor(1) as pool, frozen(replica):
        waits, sending = calls_of("wait", primary), pool.submit(send)
        wait_until(lambda: sending.done() or calls_of("wait", primary) > waits + 2)
        assert not sending.done()
    assert send.lost_on(replica) == []
    assert send.mq.connection()._connection is connection


@pytest.mark.slow
def test_server_that_has_lost_its_replica_is_as_one_that_never_had_any(start_sentinels, queue):
    primary, replica = start_sentinels(sentinels=0).nodes
    replica.kill9()
    wait_until(lambda: primary.info()["connected_slaves"] == "0")
    with EchoMQ(primary.url, default_queue=queue) as mq:
        send = mq.job(name="send")(lambda: None)
        send.every(minutes=5, name="report").register()
        send.enqueue()
        burst(mq)
    assert calls_of("wait", primary) == 0


@pytest.mark.parametrize("query", ["", "&replicas=2"])
def test_full_server_accepts_an_unchanged_schedule(three, queue, query):
    with EchoMQ(three.url + PATIENT + query, default_queue=queue) as mq:
        schedule = mq.job(name="send")(lambda: None).every(hours=1, name="hourly")
        schedule.register()
        three.primary.execute("CONFIG", "SET", "maxmemory", 1)
        try:
            assert schedule.register().verdict is Registration.UNCHANGED
        finally:
            three.primary.execute("CONFIG", "SET", "maxmemory", 0)


def test_starting_worker_does_not_wait_for_replicas_to_confirm_an_unchanged_schedule(three, queue, strict):
    with EchoMQ(three.url + PATIENT, patience=30, default_queue=queue) as mq:
        mq.job(name="send", schedule=Every(hours=1))(lambda: None)
        mq.run(sync(mq, mq.queues))
        waits = calls_of("wait", three.primary)
        assert mq.run(sync(mq, mq.queues)).changed == 0
        assert calls_of("wait", three.primary) == waits


@pytest.mark.parametrize("command", ["wait", "info", "eval"])
def test_nothing_waits_if_a_command_is_forbidden_and_it_is_not_tried_again(three, new_sender, command, strict):
    three.primary.execute("ACL", "SETUSER", command, "on", "nopass", "~*", "&*", "+@all", f"-{command}")
    send = new_sender(three.url.replace("//", f"//{command}@"), patience=0)
    with frozen(three.nodes[1]):
        send()
        before = three.primary.info("commandstats").get("cmdstat_wait")
        send()
        burst(send.mq)
        assert three.primary.info("commandstats").get("cmdstat_wait") == before


@pytest.mark.slow
def test_nothing_waits_on_a_server_that_lacks_wait(start_sentinels, new_sender, strict):
    servers = start_sentinels(sentinels=0, options=["--rename-command", "WAIT", ""])
    wait_for_offsets(servers.primary, 1)
    send = new_sender(servers.url, patience=0)
    with frozen(servers.nodes[1]):
        assert send() != send()


def test_nothing_waits_with_replicas_0(three, new_sender, strict):
    waits = calls_of("wait", three.primary)
    with frozen(three.nodes[1]):
        new_sender(f"{three.url}?replicas=0", patience=0)()
    assert calls_of("wait", three.primary) == waits


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "?replicas=1"])
def test_backup_is_not_a_replica(start_sentinels, new_sender, query):
    servers = start_sentinels(sentinels=0)
    wait_for_offsets(servers.primary, 1)
    with start_backup(servers.primary):
        (send := new_sender(servers.url + query))()
    assert send.lost_on(servers.nodes[1]) == []
    assert send.count == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_counted", [True, False])
async def test_server_that_has_become_a_replica_confirms_no_write(start_sentinels, queue, is_counted, monkeypatch):
    monkeypatch.setattr(in_sync, "_READ_EVERY_S", 600 * is_counted)
    servers = start_sentinels(replicas=int(is_counted), sentinels=0)
    wait_for_offsets(servers.primary, int(is_counted))
    async with aconnect(servers.url + PATIENT, lease_node=False) as conn:
        await conn.run(jobs.enqueue(queue, mint(), b""))
        answer, _ = await conn.run_many([jobs.enqueue(queue, mint(), b""), raw("REPLICAOF", "127.0.0.1", 0)])
        assert isinstance(answer, DisconnectedError)
        assert "could not wait for its replicas" in str(answer)


def test_read_that_waits_for_replicas_works_on_a_replica(three, queue):
    read = replicated_read(cron.look(queue, "report"))
    with connect(three.url) as conn:
        assert conn.run(read).entry is None
    three.wait_replicated()
    with connect(three.nodes[1].url) as conn:
        assert conn.run(read).entry is None


@pytest.mark.parametrize("option", ["", "&replicas=2"])
@pytest.mark.parametrize("arguments", [("1.5",), ("",), ()], ids=str)
def test_claim_with_an_invalid_lease_gets_the_refusal_of_the_server(three, queue, option, arguments):
    with connect(three.url + PATIENT + option) as conn, pytest.raises(ServerError):
        conn.run(replace(jobs.claim(queue), args=arguments))
