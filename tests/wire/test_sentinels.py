"""Finding the primary through real Sentinels, and following their failovers."""

from __future__ import annotations

import asyncio
import gc
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from math import inf
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from echomq import EchoMQ, Job
from echomq.protocol.errors import ConnectError, DisconnectedError
from echomq.wire import aconnect, connect
from echomq.wire.outage import is_outage
from echomq.wire.replica_reports import Witnesses
from echomq.wire.sentinels import PrimaryFinder, SentinelConnection
from echomq.wire.server_choice import primary_finder
from echomq.wire.url import parse_url
from support.apps import burst
from support.consumer_scene import until
from support.deployments.sentinel import SentinelServers
from support.machine_load import stretched
from support.servers import reserved_port, wait_until

PATIENT = "?connect_timeout=30&call_timeout=30"
LOGIN = f"{PATIENT}&sentinel_password=hunter2"


@pytest.fixture(scope="module")
def guarded() -> Iterator[SentinelServers]:
    with SentinelServers(replicas=0, password="data", sentinel_password="hunter2") as running:
        yield running


def listeners(servers: SentinelServers) -> int:
    return sum(each.execute("CLIENT", "LIST", "TYPE", "pubsub").count(b"echomq:") for each in servers.sentinels)


def refusal(url: str) -> ConnectError:
    async def awaited() -> None:
        await aconnect(url)

    with pytest.raises(ConnectError) as first:
        connect(url)
    with pytest.raises(first.type):
        asyncio.run(awaited())
    assert "hunter" not in str(first.value)
    return first.value


def test_app_runs_jobs_with_only_a_sentinel_url(guarded: SentinelServers, queue: str) -> None:
    with EchoMQ(f"{guarded.url}/3{LOGIN}", default_queue=queue) as mq:
        job = mq.job(name="answer")(lambda: 42).enqueue()
        burst(mq)
        assert job.get(timeout=40) == 42
        assert "/main" in repr(mq)
    assert "db3" in guarded.primary.info("keyspace")


def test_sentinel_user_needs_only_get_master_addr_by_name(guarded: SentinelServers) -> None:
    for sentinel in guarded.sentinels:
        sentinel.execute("ACL", "SETUSER", "ann", "on", ">own", "+sentinel|get-master-addr-by-name")
    with connect(f"{guarded.url}{PATIENT}&sentinel_username=ann&sentinel_password=own") as conn:
        assert conn.execute("PING") == b"PONG"


def test_configuration_mistakes_raise_specific_errors_and_are_not_outages(guarded: SentinelServers) -> None:
    for url, says in {
        f"{guarded.url}x{LOGIN}": "does not monitor a service with that name (it monitors 'main')",
        f"{guarded.url}{PATIENT}": "add ?sentinel_password=",
        f"{guarded.url}{LOGIN}3": "rejected the sentinel_password",
        f"{guarded.url.replace(':data@', ':hunter@')}{LOGIN}": "the password for user 'default' is wrong",
        f"valkey://:hunter2@{guarded.sentinels[0].address}/1{PATIENT}": "is a Sentinel",
        f"valkey+sentinel://{guarded.primary.address}/main{PATIENT}&sentinel_password=data": "is not a Sentinel",
    }.items():
        error = refusal(url)
        assert says in str(error)
        assert not is_outage(error)


def test_tls_to_a_plain_sentinel_suggests_sentinel_ssl_false(guarded: SentinelServers) -> None:
    error = refusal(f"valkeys+sentinel://{guarded.sentinels[0].address}/main?connect_timeout=10")
    assert "does not use TLS: add sentinel_ssl=false" in str(error)
    assert not is_outage(error)


def test_unreachable_sentinels_count_as_an_outage() -> None:
    with reserved_port() as port:
        error = refusal(f"valkey+sentinel://127.0.0.1:{port}/main")
    assert f"no Sentinel of 'main' answered: 127.0.0.1:{port}" in str(error)
    assert is_outage(error)


async def test_dead_and_frozen_sentinels_are_skipped(start_sentinels: Callable[..., SentinelServers]) -> None:
    servers = start_sentinels(replicas=0)
    dead, frozen, last = servers.sentinels
    dead.kill9()
    frozen.freeze()
    url = f"{servers.url}?connect_timeout=10"
    async with aconnect(url) as conn:
        assert await conn.execute("PING") == b"PONG"
        last.kill9()
        with connect(url) as to_the_last_known_primary:
            assert to_the_last_known_primary.execute("PING") == b"PONG"


async def test_querying_a_sentinel_does_not_block_the_event_loop(guarded: SentinelServers) -> None:
    only = guarded.sentinels[0]
    only.freeze()
    asyncio.get_running_loop().call_later(0.4, only.thaw)
    async with aconnect(f"valkey+sentinel://:data@{only.address}/main{LOGIN}") as conn:
        assert await conn.execute("PING") == b"PONG"


def test_other_sentinels_are_queried_when_one_reports_a_dead_primary(
    guarded: SentinelServers, start_sentinels: Callable[..., SentinelServers], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.wire.sentinels._BRIEF_S", 10)  # or the others, if they are slow, count as away
    behind = start_sentinels(replicas=0, sentinels=1, sentinel_password="hunter2")
    behind.primary.kill9()
    behind.sentinels[0].execute("SENTINEL", "SET", "main", "down-after-milliseconds", 100)
    wait_until(lambda: "s_down" in str(behind.sentinels[0].execute("SENTINEL", "MASTER", "main")))
    with connect(guarded.url.replace("@", f"@{behind.sentinels[0].address},") + LOGIN) as conn:
        assert conn.execute("PING") == b"PONG"


@pytest.mark.slow
async def test_all_connections_follow_a_failover_from_a_frozen_primary(
    start_sentinels: Callable[..., SentinelServers], queue: str
) -> None:
    servers = start_sentinels(sentinels=1)
    old, url = servers.primary, f"{servers.url}?connect_timeout=600&call_timeout=600"
    async with aconnect(url) as parked, aconnect(url) as conn, conn.subscribe(queue), EchoMQ(url, patience=60) as mq:
        with connect(url) as blocking, blocking.subscribe(queue) as subscription:
            send = mq.job(name="send", queue=queue, result_ttl=86_400)(lambda: None)
            earlier = await send.aenqueue()
            waiting = asyncio.ensure_future(parked.execute("BLPOP", queue, 0, timeout=None))
            await until(lambda: old.info("clients")["blocked_clients"] == "1")
            servers.wait_replicated()
            old.freeze()
            hearing = asyncio.ensure_future(asyncio.to_thread(subscription.get, 50))
            reading = asyncio.ensure_future(conn.execute("EXISTS", f"emq:{{{queue}}}:job:{earlier.id}"))
            sending = asyncio.gather(send.aenqueue(), asyncio.to_thread(send.enqueue))
            new = await asyncio.to_thread(servers.fail_over, old, wait=False)

            assert await reading == 1
            for job in await sending:
                assert new.execute("EXISTS", f"emq:{{{queue}}}:job:{job.id}")
            with pytest.raises(DisconnectedError, match="the Sentinels have chosen another primary"):
                await waiting
            await until(lambda: new.execute("PUBLISH", queue, "x") == 2)
            assert await hearing is not None
            assert blocking.execute("PING") == b"PONG"


ONE_LISTENER = """
import os, sys, threading, time
from echomq.wire import connect

def listeners():
    return sum(thread.name == "echomq-sentinel" for thread in threading.enumerate())

first, second = connect(sys.argv[1]), connect(sys.argv[1])
assert listeners() == 1
if (child := os.fork()) == 0:
    first.execute("PING")
    assert listeners() == 1
    first.close()
else:
    assert os.waitpid(child, 0)[1] == 0
    first.close()
    assert listeners() == 1
    second.close()
while listeners():
    time.sleep(0.01)  # polling
"""


@pytest.mark.slow
def test_a_process_has_one_listener_until_its_last_connector_closes(guarded: SentinelServers) -> None:
    subprocess.run([sys.executable, "-W", "ignore", "-c", ONE_LISTENER, guarded.url + LOGIN], check=True)
    wait_until(lambda: not listeners(guarded))


@pytest.mark.repeated
async def test_cancelling_connect_during_a_sentinel_query_logs_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    async def give_up() -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            silent.settimeout(stretched(40))  # the deadline cannot end a thread
            connecting = asyncio.ensure_future(aconnect(f"valkey+sentinel://127.0.0.1:{silent.getsockname()[1]}/main"))
            with (await asyncio.to_thread(silent.accept))[0]:
                connecting.cancel()
                await asyncio.wait([connecting], timeout=0.1)
        await asyncio.gather(connecting, return_exceptions=True)

    gc.collect()  # what earlier tests left
    caplog.clear()
    await asyncio.to_thread(asyncio.run, give_up())
    gc.collect()
    assert "never retrieved" not in caplog.text


@pytest.mark.slow
async def test_first_enqueue_waits_for_a_killed_primary_to_restart(
    start_sentinels: Callable[..., SentinelServers],
) -> None:
    servers = start_sentinels(replicas=0, sentinels=1)
    primary, (sentinel,) = servers.primary, servers.sentinels

    own = servers.cleanup.enter_context(sentinel.client())

    def connects() -> int:
        return int(own.execute("INFO", "stats").partition(b"total_connections_received:")[2].split()[0])

    async def while_it_is_dead(sending: asyncio.Future[Job[None]]) -> None:
        primary.kill9()
        before = connects()
        await until(lambda: sending.done() or connects() > before + 2)
        primary.start()
        await sending

    for awaited in (True, False):
        async with EchoMQ(servers.url + PATIENT, patience=50) as mq:
            send = mq.job(name="send")(lambda: None)
            await while_it_is_dead(
                asyncio.ensure_future(send.aenqueue() if awaited else asyncio.to_thread(send.enqueue))
            )


def instance(pong_ms, ping_ms=0, **fields):
    fields |= {"last_ok_ping_reply": pong_ms, "last_ping_sent": ping_ms}
    return {name.replace("_", "-").encode(): str(value).encode() for name, value in fields.items()}


def report_of(primary=None, peers=(), replicas=(), named_port=1):
    """Return how long ago a Sentinel with these replies had heard from the majority, and from each replica."""
    state = instance(100, ip="a", port=1, flags="master", quorum=2) | (primary or {})
    connection = SentinelConnection.__new__(SentinelConnection)
    connection._ask = lambda *_: [state, [b"a", b"%d" % named_port], list(peers), list(replicas)]
    asked_at = 1_000
    with patch("echomq.wire.sentinels.time", SimpleNamespace(monotonic=lambda: asked_at)):
        witnesses = connection.report("main").witnesses
    return round(asked_at - witnesses.majority_at, 3), [round(asked_at - at, 3) for at in witnesses.replicas_at]


@pytest.mark.parametrize(
    ("primary", "peer", "expected_s"),
    [
        pytest.param({}, instance(300, last_hello_message=200), 0.3, id="the peer's pong"),
        pytest.param({}, instance(1_300, 300, last_hello_message=200), 1.3, id="a ping is under way"),
        pytest.param({}, instance(0, last_hello_message=9_000), 9, id="a split has ended, but no hello has come"),
        pytest.param({}, instance(301, 300, last_hello_message=300), 60, id="the peer has never answered"),
        pytest.param(instance(7_000, 6_000), instance(300), 7, id="the primary is silent"),
        pytest.param({b"flags": b"master,failover_in_progress"}, instance(300), inf, id="a failover has begun"),
    ],
)
def test_majority_needs_the_primary_and_a_peer_to_be_heard(primary, peer, expected_s):
    assert report_of(primary, [peer, instance(60_000, 59_000)])[0] == expected_s


def test_quorum_of_the_sentinels_must_be_heard():
    peers = [instance(pong_ms) for pong_ms in (300, 20_000, 40_000, 60_000)]
    assert [report_of({b"quorum": quorum}, peers)[0] for quorum in (b"2", b"3")] == [0.3, 20]


def test_promoted_replica_is_not_its_own_replica_and_a_former_primary_is_not_yet_one():
    replicas = [instance(400, ip="a", port=port, master_host=host) for port, host in ((2, "a"), (3, "a"), (4, "?"))]
    assert report_of(instance(9_000, 8_000), replicas=replicas, named_port=2) == (0, [0.4, inf])


def test_only_the_primary_that_the_sentinels_name_is_with_their_majority(sentinels):
    target = parse_url(sentinels.url + PATIENT)
    finder, (primary, replica) = (
        primary_finder(target.service),
        (target.at("127.0.0.1", n.port) for n in sentinels.nodes),
    )
    assert PrimaryFinder(target.service).witnesses_of(primary) == Witnesses()
    with connect(sentinels.url + PATIENT):
        wait_until(lambda: finder.witnesses_of(primary).majority_at > -inf)
        assert finder.witnesses_of(replica).majority_at == -inf
        assert len(finder.witnesses_of(replica).replicas_at) == 1


def test_listener_outlasts_a_foreign_error(guarded, monkeypatch):
    errors, subscribe = [ValueError("from a patched socket")], SentinelConnection.subscribe

    def subscribe_at_the_second_try(connection):
        if errors:
            raise errors.pop()
        subscribe(connection)

    monkeypatch.setattr(SentinelConnection, "subscribe", subscribe_at_the_second_try)
    with connect(guarded.url + LOGIN):
        wait_until(lambda: not errors and listeners(guarded))
