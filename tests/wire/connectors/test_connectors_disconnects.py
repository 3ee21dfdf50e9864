"""Connections that die: what was sent fails and is never repeated, what was not waits for the next one."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from echomq import mint
from echomq.protocol.call import Call
from echomq.protocol.errors import ConnectError, DisconnectedError, EchoMQError, FenceError
from echomq.protocol.keys import NODE_PREFIX
from echomq.protocol.views import handle_view
from echomq.wire import AsyncConnector, Connector, ConnectorOptions, aconnect, connect
from echomq.wire.server_choice import FixedSource
from echomq.wire.url import Target
from support.consumer_scene import until
from support.own_scripts import count, key
from support.servers import Server, wait_until

StartServer = Callable[..., Server]

ALWAYS = ["--appendfsync", "always"]

PATIENT = 40.0
"""The timeout for calls that should succeed, on a connector whose default timeout is short."""
NEVER_S = 3_600


def counted(server: Server, queue: str, names: list[str]) -> dict[str, int]:
    with server.client() as client:
        values = client.execute("MGET", *(key(queue, name) for name in names))
    return {name: int(value or 0) for name, value in zip(names, values, strict=True)}


def park(queue: str) -> Call[Any]:
    """Return a call that blocks until it is woken or the server dies."""
    return Call("park", (f"emq:{{{queue}}}:wake",), (0,), lambda reply: reply, command="BLPOP")


def sent(conn: AsyncConnector) -> int:
    """How many calls are written and not answered."""
    connection = conn._reconnector.connection if conn._reconnector is not None else None
    return len(connection.pipeline.sent) if connection is not None else 0


# A server that is killed with unanswered calls


@pytest.mark.slow
async def test_async_calls_in_flight_at_a_server_kill_fail_and_never_run_twice(
    start_server: StartServer, queue: str
) -> None:
    server = start_server(aof=True, options=ALWAYS)
    names = [f"n{i}" for i in range(3_000)]
    async with aconnect(server.url, call_timeout=NEVER_S) as conn:
        await conn.run(count(queue, "before"))  # or every call waits for the script to be loaded
        calls = [asyncio.ensure_future(conn.run(count(queue, name))) for name in names[:1_500]]
        parked = asyncio.ensure_future(conn.run(park(queue)))  # what is behind it is never answered
        calls += [asyncio.ensure_future(conn.run(count(queue, name))) for name in names[1_500:]]
        await until(lambda: sum(call.done() for call in calls) > 100)
        server.kill9()
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        await asyncio.wait([parked])
        assert isinstance(parked.exception(), DisconnectedError)
        server.start()
        assert await conn.run(count(queue, "after")) == 1
    ran = counted(server, queue, names)
    for name, outcome in zip(names, outcomes, strict=True):
        if isinstance(outcome, DisconnectedError):
            assert outcome.sent
            assert ran[name] in (0, 1), "never repeated"
        else:
            assert outcome == ran[name] == 1, "what was acknowledged is there"
    assert any(isinstance(outcome, DisconnectedError) for outcome in outcomes)


@pytest.mark.slow
def test_blocking_calls_in_flight_at_a_server_kill_fail_and_never_run_twice(
    start_server: StartServer, queue: str
) -> None:
    server = start_server(aof=True, options=ALWAYS)
    names = [f"n{i}" for i in range(8_000)]
    outcomes: list[int | EchoMQError] = []
    with connect(server.url, max_pending=100_000, patience=0, call_timeout=PATIENT) as conn:
        conn.run(count(queue, "before"))
        work = [count(queue, name) for name in names]
        work.insert(4_000, park(queue))  # so that the round trip is under way until the server dies
        round_trip = threading.Thread(target=lambda: outcomes.extend(conn.run_many(work)))
        round_trip.start()
        with server.client() as client:
            wait_until(lambda: client.execute("EXISTS", key(queue, "n50")), what="the round trip is under way")
        server.kill9()
        round_trip.join()
        assert isinstance(outcomes.pop(4_000), DisconnectedError)
        server.start()
        assert conn.run(count(queue, "after")) == 1
    ran = counted(server, queue, names)
    for name, outcome in zip(names, outcomes, strict=True):
        if isinstance(outcome, DisconnectedError):
            assert ran[name] in ((0, 1) if outcome.sent else (0,))
        else:
            assert outcome == ran[name] == 1
    assert any(isinstance(outcome, DisconnectedError) for outcome in outcomes)


async def test_calls_sent_to_a_frozen_server_are_not_resent_after_its_restart(
    start_server: StartServer, queue: str
) -> None:
    server = start_server(aof=True, options=ALWAYS)
    async with aconnect(server.url, call_timeout=NEVER_S) as conn:
        await conn.run(count(queue))  # a script's first call is sent alone
        server.freeze()
        calls = [asyncio.ensure_future(conn.run(count(queue, f"n{i}"))) for i in range(50)]
        await until(lambda: sent(conn) == 50)
        server.kill9()
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert all(isinstance(outcome, DisconnectedError) and outcome.sent for outcome in outcomes)
        server.start()
        assert await conn.run(count(queue, "after")) == 1
    assert set(counted(server, queue, [f"n{i}" for i in range(50)]).values()) == {0}


@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "async"])
async def test_writes_that_wait_for_a_scripts_first_call_fail_with_it_instead_of_overtaking_it(
    start_server: StartServer, queue: str, is_async: bool
) -> None:
    server, other = start_server(), f"{queue}-other"
    # The first call blocks, so the server neither runs nor answers the script's first call on this connection.
    calls = [park(other), count(queue, "first"), count(queue, "second"), count(other, "unrelated")]
    calls.append(handle_view.progress(queue, mint()))

    def run_blocking() -> list[Any]:
        with connect(server.url, call_timeout=NEVER_S) as conn:
            return conn.run_many(calls)

    async def run_async() -> list[Any]:
        async with aconnect(server.url, call_timeout=NEVER_S) as conn:
            return await conn.run_many(calls)

    running = asyncio.ensure_future(run_async() if is_async else asyncio.to_thread(run_blocking))
    with server.client() as client:
        await until(lambda: b"blocked_clients:1" in client.execute("INFO", "clients"))
        client.execute("CLIENT", "KILL", "TYPE", "normal")
    _, first, second, unrelated, read = await running
    assert [isinstance(each, DisconnectedError) and each.sent for each in (first, second)] == [True, True]
    assert (unrelated, read) == (1, None)
    assert counted(server, queue, ["first", "second"]) == {"first": 0, "second": 0}


# Reconnecting


async def test_async_calls_wait_for_a_down_server_to_restart(start_server: StartServer, queue: str) -> None:
    server = start_server(aof=True, options=ALWAYS)
    async with aconnect(server.url, timeout=NEVER_S, call_timeout=NEVER_S) as conn:
        assert await conn.run(count(queue)) == 1
        server.kill9()
        await until(lambda: "not connected" in repr(conn))
        calls = [asyncio.ensure_future(conn.run(count(queue))) for _ in range(20)]
        await until(
            lambda: (
                conn._reconnector is not None and len(conn._reconnector._unsent) == 20 and conn._reconnector._failures
            )
        )
        await asyncio.to_thread(server.start)
        assert await asyncio.gather(*calls) == list(range(2, 22))


def test_blocking_call_waits_for_a_down_server_to_restart(start_server: StartServer, queue: str) -> None:
    server = start_server(aof=True, options=ALWAYS)
    with connect(server.url, timeout=NEVER_S, call_timeout=NEVER_S) as conn:
        assert conn.run(count(queue)) == 1
        server.kill9()

        def return_when_missed() -> None:
            wait_until(lambda: conn._busy and conn._connection is None, what="a call that waits")
            server.start()

        back = threading.Thread(target=return_when_missed)
        back.start()
        assert conn.run(count(queue)) == 2
        back.join()


async def test_async_reconnect_times_out_with_the_address_in_the_error(start_server: StartServer, queue: str) -> None:
    server = start_server()
    async with aconnect(server.url, timeout=2, connect_timeout=NEVER_S) as conn:
        server.kill9()
        await until(lambda: "not connected" in repr(conn))
        began = time.monotonic()
        with pytest.raises(DisconnectedError, match=server.socket_path) as refusal:
            await conn.run(count(queue))
        assert not refusal.value.sent
        assert time.monotonic() - began > 1.5


def test_blocking_reconnect_times_out_with_the_address_in_the_error(start_server: StartServer, queue: str) -> None:
    server = start_server()
    with connect(server.url, timeout=2, connect_timeout=30) as conn:
        server.kill9()
        with pytest.raises(DisconnectedError, match=server.socket_path) as refusal:
            conn.run(count(queue))
        assert not refusal.value.sent


async def test_first_call_to_an_unreachable_server_raises_connect_error(queue: str) -> None:
    options = ConnectorOptions(timeout=0.2)
    nowhere = FixedSource(Target(path="/tmp/no-such-emq.sock"))
    conn = AsyncConnector(nowhere, options)
    with pytest.raises(ConnectError, match="no-such-emq"):
        await conn.run(count(queue))
    await conn.close()
    blocking = Connector(nowhere, options)
    with pytest.raises(ConnectError, match="no-such-emq"):
        blocking.run(count(queue))
    blocking.close()


async def test_connectors_reconnect_after_client_kill(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn:
        with connect(server.url) as blocking, server.client() as client:
            for turn in range(1, 6):
                client.execute("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
                assert blocking.run(count(queue, "blocking")) == turn
                await until(lambda: "not connected" in repr(conn))
                assert await conn.run(count(queue, "awaited")) == turn


async def test_reconnect_raises_fence_error_after_a_version_change(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn:
        with connect(server.url) as blocking, server.client() as client:
            client.execute("SET", "{emq}:version", "echomq:5.0.0")
            client.execute("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
            await until(lambda: "not connected" in repr(conn))
            with pytest.raises(FenceError):
                await conn.run(count(queue))
            with pytest.raises(FenceError):
                blocking.run(count(queue))
            client.execute("SET", "{emq}:version", "echomq:4.0.0")
            assert await conn.run(count(queue)) == 1
            assert blocking.run(count(queue)) == 2


async def test_repeated_disconnects_under_load_never_lose_or_repeat_a_call(server: Server, queue: str) -> None:
    names = [f"n{i}" for i in range(2_000)]
    outcomes: dict[str, int | None] = {}

    async def work(conn: AsyncConnector, mine: list[str]) -> None:
        for name in mine:
            try:
                outcomes[name] = await conn.run(count(queue, name))
            except DisconnectedError as error:
                outcomes[name] = None if error.sent else -1

    async with aconnect(server.url) as conn:
        workers = [asyncio.ensure_future(work(conn, names[i::20])) for i in range(20)]
        with server.client() as client:
            while not all(worker.done() for worker in workers):
                for _ in range(3):
                    client.execute("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
                    await asyncio.sleep(0.01)  # the next kill may hit calls or the handshake
                # On a busy machine no handshake fits between two kills, so let one finish.
                enough = min(len(outcomes) + 100, len(names))
                await until(lambda enough=enough: len(outcomes) >= enough)
        await asyncio.gather(*workers)
    ran = counted(server, queue, names)
    assert all(outcomes[name] in (None, ran[name]) and ran[name] <= 1 for name in names)


async def test_only_one_connection_is_made_for_many_waiting_calls(start_server: StartServer, queue: str) -> None:
    server = start_server()
    async with aconnect(server.url, lease_node=False) as conn:
        server.restart()
        await until(lambda: "not connected" in repr(conn))
        assert len(set(await asyncio.gather(*(conn.run(count(queue)) for _ in range(50))))) == 50
        with server.client() as client:
            stats = client.execute("INFO", "commandstats").decode()
        assert "cmdstat_hello:calls=1," in stats


# A frozen server


async def test_async_call_times_out_on_a_frozen_server(start_server: StartServer, queue: str) -> None:
    server = start_server()
    async with aconnect(server.url, call_timeout=0.2, lease_node=False) as conn:
        assert await conn.run(count(queue), timeout=PATIENT) == 1
        server.freeze()
        with pytest.raises(DisconnectedError, match=r"no answer within 0.2 s.*frozen") as refusal:
            await conn.run(count(queue))
        assert refusal.value.sent
        server.thaw()
        await until_counts(conn, queue)


def test_blocking_call_times_out_on_a_frozen_server(start_server: StartServer, queue: str) -> None:
    server = start_server()
    with connect(server.url, call_timeout=0.2, lease_node=False) as conn:
        assert conn.run(count(queue), timeout=PATIENT) == 1
        server.freeze()
        with pytest.raises(DisconnectedError, match=r"no answer within 0.2 s.*frozen") as refusal:
            conn.run(count(queue))
        assert refusal.value.sent
        server.thaw()
        assert conn.run(count(queue), timeout=PATIENT) >= 2


async def test_close_at_a_frozen_server_ignores_long_timeouts_for_its_node_number(
    start_server: StartServer, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.wire.connectors.async_connector.CONNECT_TIMEOUT_S", 0.05)
    server = start_server()
    url = f"{server.url}?socket_timeout={NEVER_S}&socket_connect_timeout={NEVER_S}"
    async with asyncio.timeout(PATIENT), aconnect(url) as conn:
        assert await conn.run(count(queue)) == 1
        with server.client() as raw:
            await until(lambda: raw.execute("KEYS", f"{NODE_PREFIX}*"))
        await conn.run(count(queue))  # its reply follows that of the lease
        server.freeze()
    server.thaw()


async def until_counts(conn: AsyncConnector, queue: str) -> None:
    # The server may still answer the call that was given up.
    assert await conn.run(count(queue), timeout=PATIENT) in (2, 3)


async def test_short_call_timeout_applies_behind_a_call_with_a_longer_one(
    start_server: StartServer, queue: str
) -> None:
    server = start_server()
    async with aconnect(server.url, call_timeout=600, lease_node=False) as conn:
        await conn.run(count(queue))  # a script's first call is sent alone
        server.freeze()
        long = asyncio.ensure_future(conn.run(count(queue)))
        await until(lambda: sent(conn) == 1)
        with pytest.raises(DisconnectedError):
            await conn.run(count(queue), timeout=0.2)
        with pytest.raises(DisconnectedError):
            await long
        server.thaw()


async def test_blocked_event_loop_does_not_cause_a_false_timeout(server: Server) -> None:
    async with aconnect(server.url) as conn:
        answer = conn.submit(Call("ping", (), (), lambda reply: reply, command="PING"), timeout=0.01)
        time.sleep(0.05)  # blocks the loop beyond the call's timeout
        for _ in range(3):  # the loop writes the call, and finds it overdue
            await asyncio.sleep(0)
            with server.client() as client:  # it stays blocked until the server has answered all that came before
                client.execute("PING")
                client.execute("PING")
        assert await answer == b"PONG"


async def test_timeout_none_disables_the_call_timeout(server: Server, queue: str) -> None:
    async with aconnect(server.url, call_timeout=0.1, lease_node=False) as conn:
        wake = f"emq:{{{queue}}}:wake"
        assert await conn.execute("BLPOP", wake, "0.4", timeout=None) is None
        assert await conn.execute("PING", timeout=PATIENT) == b"PONG"
    with connect(server.url, call_timeout=0.1, lease_node=False) as blocking:
        assert blocking.execute("BLPOP", wake, "0.4", timeout=None) is None


# Loops and forks


def test_a_connector_reopens_in_a_new_event_loop(server: Server, queue: str) -> None:
    conn = AsyncConnector(server.url)

    async def call() -> int:
        return await conn.run(count(queue))

    assert [asyncio.run(call()) for _ in range(3)] == [1, 2, 3]
    with server.client() as client:
        wait_until(
            lambda: b"name=echomq" not in client.execute("CLIENT", "LIST"), what="no connection outlives its loop"
        )
    asyncio.run(conn.close())


def test_two_running_loops_cannot_share_a_connector(server: Server, queue: str) -> None:
    conn = AsyncConnector(server.url)

    async def call() -> int:
        return await conn.run(count(queue))

    async def main() -> None:
        assert await call() == 1
        with pytest.raises(EchoMQError, match="another running event loop"):
            await asyncio.to_thread(asyncio.run, call())
        assert await call() == 2
        await conn.close()

    asyncio.run(main())
