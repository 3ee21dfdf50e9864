"""Scripts flushed during a round trip are reloaded once, order is kept, and nothing runs twice."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

import pytest

from echomq import EchoMQ
from echomq.protocol.call import Call
from echomq.protocol.errors import EchoMQError, ServerError
from echomq.wire import aconnect, connect
from support.apps import burst
from support.own_scripts import TextScript, append, count, flush_scripts, key, note
from support.servers import Server

NOTES = [TextScript(f"note{i}", f"local n = {i}; return redis.call('APPEND', KEYS[1], ARGV[1])") for i in range(5)]

RunMany = Callable[[Server, list[Call[Any]]], list[Any]]


def blocking(server: Server, calls: list[Call[Any]]) -> list[Any]:
    with connect(server.url) as conn:
        return conn.run_many(calls)


def awaited(server: Server, calls: list[Call[Any]]) -> list[Any]:
    async def run() -> list[Any]:
        async with aconnect(server.url) as conn:
            return await asyncio.gather(*(conn.run(call) for call in calls), return_exceptions=True)

    return asyncio.run(run())


@pytest.fixture(params=[blocking, awaited], ids=["blocking", "awaited"])
def run_many(request: pytest.FixtureRequest) -> RunMany:
    fixture: RunMany = request.param
    return fixture


def notes(server: Server, queue: str) -> str:
    with server.client() as client:
        return (client.execute("GET", key(queue, "notes")) or b"").decode()


def loads(server: Server) -> int:
    with server.client() as client:
        return client.calls().get("script|load", 0)


def test_script_is_loaded_once_per_round_trip(server: Server, queue: str, run_many: RunMany) -> None:
    run_many(server, [])
    before = loads(server)
    assert run_many(server, [count(queue) for _ in range(500)]) == list(range(1, 501))
    assert loads(server) - before == 1


def test_a_round_trip_of_mixed_scripts_keeps_its_order(server: Server, queue: str, run_many: RunMany) -> None:
    order = random.Random(7).choices(range(5), k=300)
    calls = [note(queue, str(i), NOTES[i]) for i in order]
    assert run_many(server, calls) == list(range(1, 301))
    assert notes(server, queue) == "".join(map(str, order))


@pytest.mark.slow
def test_a_flush_in_the_middle_of_a_round_trip_runs_nothing_twice(
    server: Server, queue: str, run_many: RunMany
) -> None:
    a, b = NOTES[:2]
    calls: list[Call[Any]] = [
        note(queue, "1", a),
        flush_scripts(),
        note(queue, "2", b),
        note(queue, "3", a),
        append(queue, "p"),
        note(queue, "4", b),
    ]
    # On a new connection each script is in doubt until it has run, so what follows it waits.
    assert run_many(server, calls)[1] == b"OK"
    assert notes(server, queue) == "123p4"
    assert run_many(server, calls)[1] == b"OK"
    assert notes(server, queue) == "123p4123p4"


def test_every_call_runs_once_despite_many_script_flushes(server: Server, queue: str, run_many: RunMany) -> None:
    calls: list[Call[Any]] = []
    for i in range(400):
        calls.append(count(queue, f"n{i}"))
        if i % 7 == 0:
            calls.append(flush_scripts())
    outcomes = run_many(server, calls)
    assert not [each for each in outcomes if isinstance(each, EchoMQError)]
    with server.client() as client:
        assert client.execute("MGET", *(key(queue, f"n{i}") for i in range(400))) == [b"1"] * 400


def test_a_script_that_does_not_compile_fails_with_the_server_s_message(
    server: Server, queue: str, run_many: RunMany
) -> None:
    broken = TextScript("broken", "return (")
    bad, good = run_many(server, [note(queue, "x", broken), count(queue)])
    assert isinstance(bad, ServerError)
    assert "SCRIPT LOAD of broken answered" in str(bad)
    assert good == 1


async def test_newer_call_does_not_overtake_calls_resent_after_noscript(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn:

        def on_first_answer(_: object) -> None:
            later.append(conn.submit(append(queue, "f")))

        later: list[asyncio.Future[int]] = []
        plain = conn.submit(append(queue, "."))
        plain.add_done_callback(on_first_answer)
        await asyncio.gather(plain, conn.submit(note(queue, "d")), conn.submit(note(queue, "e")))
        await asyncio.gather(*later)
        assert await conn.execute("GET", key(queue, "notes")) == b".def"


async def test_calls_succeed_after_another_client_flushes_scripts(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn:
        with server.client() as other:
            for i in range(1, 21):
                other.execute("SCRIPT", "FLUSH")
                assert await conn.run(count(queue)) == i


def test_cancelled_call_is_not_resent_after_noscript(server: Server, queue: str) -> None:
    async def run() -> None:
        async with aconnect(server.url) as conn:
            gone = conn.submit(count(queue, "gone"))
            kept = conn.submit(count(queue, "kept"))
            await asyncio.sleep(0)
            gone.cancel()
            assert await kept == 1

    asyncio.run(run())
    with server.client() as client:
        assert client.execute("MGET", key(queue, "gone"), key(queue, "kept")) == [None, b"1"]


async def test_unordered_calls_of_one_round_trip_keep_their_order_if_a_script_is_missing(
    server: Server, queue: str
) -> None:
    """A worker's claim must not overtake the sweep, the promotion or the recall before it."""
    async with aconnect(server.url) as conn:
        calls = (note(queue, "1", NOTES[0]), append(queue, "2"), note(queue, "3", NOTES[1]), append(queue, "4"))
        await asyncio.gather(*(conn.submit(call, ordered=False) for call in calls))
    assert notes(server, queue) == "1234"


@pytest.mark.parametrize("total", [1, 3])
def test_worker_keeps_the_info_of_its_first_jobs_on_a_server_without_scripts(
    server: Server, queue: str, total: int
) -> None:
    """The info is written just before the completion, whose script may already be loaded."""
    with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job(name="forgets")
        async def forgets() -> None: ...

        @mq.job(name="keeps", keep_info=True)
        async def keeps(number: int) -> None: ...

        for _ in range(30):
            forgets.enqueue()
        burst(mq)
        sent = [keeps.enqueue(number) for number in range(total)]
        for _ in range(30):
            forgets.enqueue()
        burst(mq)
        assert [job.info().args for job in sent] == [(number,) for number in range(total)]
