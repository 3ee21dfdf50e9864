"""Oversized calls are refused before they are sent, without affecting other calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

import pytest

from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import DisconnectedError, EchoMQError, InvalidInputError, PayloadTooLargeError
from echomq.protocol.verbs import jobs
from echomq.wire import aconnect, connect, server_limits
from echomq.wire.server_limits import Limits
from echomq.wire.url import parse_url
from support.own_scripts import count, key
from support.servers import Server, wait_until

StartServer = Callable[..., Server]

MIB = 1 << 20
LOW = ["--proto-max-bulk-len", str(MIB)]
NARROW = ["--client-query-buffer-limit", str(MIB)]
ID = "JOB0NVVOQjQIFU"


@pytest.fixture(autouse=True)
def unasked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start each test like a process that has never connected."""
    monkeypatch.setattr(server_limits, "_refused_users", set())


def store(queue: str, size: int, name: str = "n") -> Call[Reply]:
    return Call("store", (key(queue, name),), (b"x" * size,), lambda reply: reply, command="SET", subject=name)


def by_both(url: str, calls: Iterable[Call[Any]], **options: float) -> list[list[Any]]:
    """Run `calls` on both connectors, each over one connection."""
    work = list(calls)

    async def awaited() -> list[Any]:
        async with aconnect(url, **options) as conn:  # type: ignore[arg-type]
            before = await conn.execute("CLIENT", "ID")
            outcomes = await conn.run_many(work)
            assert await conn.execute("CLIENT", "ID") == before, "the connection is still the same"
            return outcomes

    with connect(url, **options) as conn:  # type: ignore[arg-type]
        before = conn.execute("CLIENT", "ID")
        outcomes = conn.run_many(work)
        assert conn.execute("CLIENT", "ID") == before, "the connection is still the same"
    return [outcomes, asyncio.run(awaited())]


def test_oversized_payload_fails_only_its_own_call(start_server: StartServer, queue: str) -> None:
    server = start_server(options=LOW)
    calls = [count(queue), jobs.enqueue(queue, ID, b"x" * (3 * MIB)), count(queue)]
    for turn, (first, refused, last) in enumerate(by_both(server.url, calls)):
        assert (first, last) == (1 + 2 * turn, 2 + 2 * turn)
        assert isinstance(refused, PayloadTooLargeError)
        for fragment in (f"enqueue {ID}", "3,145,728 bytes", "1,048,576", "proto-max-bulk-len", "not sent"):
            assert fragment in str(refused)


async def test_oversized_call_raises_payload_too_large_on_both_connectors(
    start_server: StartServer, queue: str
) -> None:
    server = start_server(options=LOW)
    with connect(server.url) as blocking, pytest.raises(PayloadTooLargeError):
        blocking.run(store(queue, 2 * MIB))
    async with aconnect(server.url) as conn:
        with pytest.raises(InvalidInputError):
            await conn.run(store(queue, 2 * MIB))
        with pytest.raises(PayloadTooLargeError, match=r"^set: the argument after 'k' is 2,097,152 bytes"):
            await conn.execute("SET", "k", "ä" * MIB)


def test_enqueue_many_error_names_the_job_with_the_oversized_payload(start_server: StartServer, queue: str) -> None:
    server = start_server(options=LOW)
    ids = [ID[:-1] + end for end in "ABC"]
    batch = jobs.enqueue_many(queue, [(ids[0], b"x"), (ids[1], b"x" * (MIB + 1)), (ids[2], b"x")])
    for [refused] in by_both(server.url, [batch]):
        assert isinstance(refused, PayloadTooLargeError)
        assert f"enqueue_many {queue}: the argument after '{ids[1]}' is 1,048,577 bytes" in str(refused)
    with server.client() as client:
        assert client.execute("KEYS", "emq:*") == []


def test_payload_exactly_at_the_limit_is_accepted(start_server: StartServer, queue: str) -> None:
    server = start_server(options=LOW)
    for taken, refused in by_both(server.url, [store(queue, MIB), store(queue, MIB + 1)]):
        assert taken == b"OK"
        assert isinstance(refused, PayloadTooLargeError)


def test_size_limit_applies_per_argument_not_per_call(start_server: StartServer, queue: str) -> None:
    server = start_server(options=LOW)
    words = Call("many", (key(queue),), ("x" * MIB,) * 3, lambda reply: reply, command="EXISTS")
    assert by_both(server.url, [words]) == [[0], [0]]


def test_argument_above_client_query_buffer_limit_is_rejected(start_server: StartServer, queue: str) -> None:
    server = start_server(options=NARROW)
    for taken, refused in by_both(server.url, [store(queue, MIB - 2), store(queue, MIB - 1)]):
        assert taken == b"OK"
        assert isinstance(refused, PayloadTooLargeError)
        assert "1,048,574 (client-query-buffer-limit)" in str(refused)


async def test_limits_are_read_again_on_reconnect(start_server: StartServer, queue: str) -> None:
    server = start_server()
    async with aconnect(server.url) as conn:
        with connect(server.url) as blocking, server.client() as client:
            assert await conn.run(store(queue, 2 * MIB)) == b"OK"
            client.execute("CONFIG", "SET", "proto-max-bulk-len", MIB)
            client.execute("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
            await asyncio.to_thread(wait_until, lambda: "not connected" in repr(conn), what="a lost connection")
            waiting = [conn.submit(call) for call in (store(queue, 2 * MIB), count(queue, "c"))]
            with pytest.raises(PayloadTooLargeError):
                await waiting[0]
            assert await waiting[1] == 1
            assert blocking.run(count(queue, "c")) == 2
            with pytest.raises(PayloadTooLargeError):
                blocking.run(store(queue, 2 * MIB))


def test_denied_config_get_means_default_limits_and_is_not_retried(start_server: StartServer) -> None:
    server = start_server()

    def refusals() -> int:
        stats = client.execute("INFO", "commandstats").decode()
        return int(stats.partition("cmdstat_config|get:")[2].partition("rejected_calls=")[2].partition(",")[0])

    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "on", ">pw", "~*", "&*", "+@all", "-config")
        url = f"unix://ann:pw@{server.socket_path}"
        connect(url).close()
        asked = refusals()
        with connect(url) as conn:
            assert conn._connection is not None
            assert conn._connection.pipeline.limits == Limits()
        assert refusals() == asked


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ({}, Limits()),
        ({b"proto-max-bulk-len": b"2000000"}, Limits(2_000_000)),
        ({b"proto-max-bulk-len": b"", b"client-query-buffer-limit": b"none"}, Limits()),
        (
            {b"proto-max-bulk-len": b"9999999999", b"client-query-buffer-limit": b"2000002"},
            Limits(2_000_000, "client-query-buffer-limit", 1_000_001),
        ),
    ],
)
def test_limits_are_parsed_from_the_config_get_reply(answer: dict[Reply, Reply], expected: Limits) -> None:
    assert server_limits.read(parse_url("valkey://h"), answer) == expected


# Flights


def test_run_many_does_not_overflow_the_query_buffer_of_a_paused_server(start_server: StartServer, queue: str) -> None:
    """A paused server goes on reading, up to its query buffer's limit, and then closes the connection."""
    server = start_server(options=NARROW)
    calls = [store(queue, 100_000, f"n{i}") for i in range(50)]

    async def awaited() -> list[Reply | EchoMQError]:
        async with aconnect(server.url) as conn:
            with server.client() as client:
                client.execute("CLIENT", "PAUSE", 500, "WRITE")
            return await conn.run_many(calls)

    assert asyncio.run(awaited()) == [b"OK"] * 50
    with connect(server.url) as conn:
        with server.client() as client:
            client.execute("CLIENT", "PAUSE", 500, "WRITE")
        assert conn.run_many(calls) == [b"OK"] * 50


def test_calls_reported_as_not_sent_never_ran(start_server: StartServer, queue: str) -> None:
    server = start_server(options=NARROW)
    with connect(server.url, call_timeout=0.2, timeout=1, connect_timeout=30, lease_node=False) as conn:
        server.freeze()
        with pytest.MonkeyPatch.context() as while_frozen:
            while_frozen.setattr(conn, "_options", replace(conn._options, connect_timeout=1))
            outcomes = conn.run_many(store(queue, 100_000, f"n{i}") for i in range(50))
        server.thaw()
        conn.execute("PING", timeout=30)
        with server.client() as client:
            for i, outcome in enumerate(outcomes):
                assert isinstance(outcome, DisconnectedError)
                assert outcome.sent or not client.execute("EXISTS", key(queue, f"n{i}"))
    assert sum(not outcome.sent for outcome in outcomes if isinstance(outcome, DisconnectedError)) >= 40
