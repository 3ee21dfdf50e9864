"""The minter's node is leased: one a process and server, renewed while it is ours, replaced when it is lost."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator

import pytest

from echomq.identity.minter import minter
from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.errors import DisconnectedError
from echomq.wire import AsyncConnector, Connector, aconnect, connect, id_node_lease
from support.consumer_scene import until
from support.proxy import Proxy
from support.raw import RawClient
from support.servers import Server

StartServer = Callable[..., Server]


@pytest.fixture
def client(server: Server) -> Iterator[RawClient]:
    with server.client() as raw:
        yield raw


def leased(client: RawClient) -> list[int]:
    return sorted(int(name.rpartition(b":")[2]) for name in client.execute("KEYS", "{emq}:node:*"))


def lease_of(conn: Connector | AsyncConnector) -> id_node_lease.NodeLease:
    assert conn._lease is not None
    return conn._lease


def make_due(conn: Connector | AsyncConnector) -> None:
    lease_of(conn).due = 0.0


def test_blocking_connector_leases_a_node_id_and_releases_it_on_close(server: Server, client: RawClient) -> None:
    before = client.now_ms()
    with connect(server.url):
        assert leased(client) == [minter.node]
        ends = client.execute("PEXPIRETIME", f"{{emq}}:node:{minter.node}")
        assert before <= ends - 60_000 <= client.now_ms()
    assert leased(client) == []


async def test_async_connector_leases_a_node_id_and_releases_it_on_close(server: Server, client: RawClient) -> None:
    async with aconnect(server.url):
        assert leased(client) == [minter.node]
    assert leased(client) == []


async def test_connectors_of_a_process_share_one_lease(server: Server, client: RawClient) -> None:
    with connect(server.url):
        async with aconnect(server.url):
            with connect(server.url):
                assert leased(client) == [minter.node]
        assert leased(client) == [minter.node]
    assert leased(client) == []


def test_lease_node_false_takes_no_lease(server: Server, client: RawClient) -> None:
    with connect(server.url, lease_node=False):
        assert leased(client) == []


def test_node_id_leased_by_another_process_is_skipped(server: Server, client: RawClient) -> None:
    taken = minter.node
    client.execute("SET", f"{{emq}}:node:{taken}", "somebody else", "PX", 60_000)
    with connect(server.url):
        assert minter.node != taken
        assert leased(client) == sorted([taken, minter.node])
    assert client.execute("GET", f"{{emq}}:node:{taken}") == b"somebody else"


def test_lease_is_renewed_only_after_a_third_of_its_duration(server: Server, client: RawClient) -> None:
    with connect(server.url) as conn:
        name = f"{{emq}}:node:{minter.node}"
        client.execute("PEXPIRE", name, 30_000)
        conn.execute("PING")
        assert client.execute("PTTL", name) <= 30_000
        make_due(conn)
        began, before = time.monotonic(), client.now_ms()
        conn.execute("PING")
        assert client.execute("PEXPIRETIME", name) >= before + id_node_lease.LEASE_MS
        assert 20 >= lease_of(conn).wait_s() > 19 - (time.monotonic() - began)


def test_lost_lease_is_replaced_without_touching_the_new_holder(server: Server, client: RawClient) -> None:
    with connect(server.url) as conn:
        lost = minter.node
        client.execute("SET", f"{{emq}}:node:{lost}", "somebody else", "PX", 60_000)
        make_due(conn)
        conn.execute("PING")
        assert minter.node != lost
        assert leased(client) == sorted([lost, minter.node])
    assert client.execute("GET", f"{{emq}}:node:{lost}") == b"somebody else"


async def test_the_async_connector_renews_in_the_background(server: Server, client: RawClient, monkeypatch) -> None:
    monkeypatch.setattr("echomq.wire.id_node_lease.NodeLease.wait_s", lambda _: 0)
    async with aconnect(server.url) as conn:
        lost = minter.node
        client.execute("DEL", f"{{emq}}:node:{lost}")
        make_due(conn)
        await until(lambda: leased(client))
        assert leased(client) == [minter.node]


def lease_to_others(client: RawClient) -> None:
    client.execute_all(("SET", f"{{emq}}:node:{n}", "other", "PX", 3_600_000) for n in range(1024))


def test_new_process_finds_the_last_free_node(server: Server, client: RawClient) -> None:
    lease_to_others(client)
    client.execute("DEL", "{emq}:node:77")
    with connect(server.url):
        assert minter.node == 77
    assert client.execute("EXISTS", "{emq}:node:77") == 0


def test_surplus_process_reads_all_leases_once_logs_nothing_and_leases_a_freed_node(
    server: Server, client: RawClient, caplog: pytest.LogCaptureFixture
) -> None:
    lease_to_others(client)
    lease, commands = id_node_lease.NodeLease("here", beat_s=0), []
    with connect(server.url, lease_node=False) as conn, caplog.at_level(logging.INFO, "echomq"):
        caplog.clear()
        for _ in range(3):
            drive(lease.keep(), lambda call: commands.append(call.command) or conn.run(call))
        assert (lease.node, commands, caplog.text) == (None, ["SET"] * 4 + ["MGET"] + ["SET"] * 8, "")
        client.execute("DEL", f"{{emq}}:node:{minter.node}")
        conn.run(lease.keep())
        assert lease.node == minter.node


def test_refused_lease_is_retried_within_seconds(start_server: StartServer) -> None:
    server = start_server()
    with connect(server.url) as conn, server.client() as client:
        client.execute("DEL", f"{{emq}}:node:{minter.node}")
        client.execute("CONFIG", "SET", "maxmemory", 1)
        make_due(conn)
        conn.execute("PING")
        assert (leased(client), lease_of(conn).wait_s() <= 2) == ([], True)
        client.execute("CONFIG", "SET", "maxmemory", 0)
        make_due(conn)
        conn.execute("PING")
        assert leased(client) == [minter.node]


def test_failed_lease_is_not_retried_before_a_blocking_connector_has_reconnected(
    server: Server, client: RawClient
) -> None:
    with Proxy(server) as proxy, connect(proxy.url) as conn:
        make_due(conn)
        proxy.lose_next_reply()
        conn._renew_node_lease()
        client.execute("DEL", f"{{emq}}:node:{minter.node}")
        make_due(conn)
        assert conn.execute("KEYS", "{emq}:node:*") == []
        conn.execute("PING")
        assert leased(client) == [minter.node]


def test_expired_lease_is_dropped_when_renewal_fails() -> None:
    lease = id_node_lease.NodeLease("nowhere")
    drive(lease.keep(), lambda call: True)
    held = lease.node
    assert held is not None
    lease.due = lease._until = 0.0

    def gone(call: Call[Reply]) -> Reply:
        raise DisconnectedError("gone", sent=True)

    drive(lease.keep(), gone)
    assert lease.node is None


def test_failed_renewal_before_expiry_keeps_the_node_id() -> None:
    lease = id_node_lease.NodeLease("nowhere")
    drive(lease.keep(), lambda call: True)
    held = lease.node
    lease.due = 0.0

    def gone(call: Call[Reply]) -> Reply:
        raise DisconnectedError("gone", sent=True)

    drive(lease.keep(), gone)
    assert lease.node == held
    assert lease.wait_s() <= 2


def drive(plan: Plan[None], answer: Callable[[Call[Reply]], Reply]) -> None:
    try:
        call = next(plan)
        while True:
            try:
                value = answer(call)
            except DisconnectedError as error:
                call = plan.throw(error)
            else:
                call = plan.send(value)
    except StopIteration:
        return
