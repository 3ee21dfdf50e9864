"""Both routers on real clusters: routing, slots that move, failovers and nodes that are away."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any
from urllib.error import URLError

import pytest

from echomq import EchoMQ, jobs
from echomq.identity.minter import minter
from echomq.protocol.call import Call
from echomq.protocol.cluster_nodes import primaries
from echomq.protocol.errors import DisconnectedError, EchoMQError, ServerError
from echomq.protocol.keys import INDEX, NODE_PREFIX, VERSION, keys
from echomq.protocol.replies import Admission, as_text
from echomq.protocol.scanning import scan
from echomq.wire import FENCE, aconnect, connect
from echomq.wire.resp import raw
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.deployments.nodes import Node
from support.own_scripts import TextScript, note
from support.servers import Server, reserved_port

StartCluster = Callable[..., ClusterServers]
Run = Callable[..., "asyncio.Future[list[Any]]"]
PATIENT: dict[str, Any] = {"timeout": 50, "call_timeout": 50}
ADMITTED = Admission.ADMITTED


@asynccontextmanager
async def both(url: str, **options: Any) -> AsyncGenerator[Sequence[Run]]:
    """For each kind of connector, a function that starts `run_many` with its arguments."""
    with connect(url, **PATIENT | options) as blocking:
        async with aconnect(url, **PATIENT | options) as awaited:
            yield (
                lambda *calls: asyncio.ensure_future(awaited.run_many(calls)),
                lambda *calls: asyncio.ensure_future(asyncio.to_thread(blocking.run_many, calls)),
            )


def send(queue: str) -> Call[Admission]:
    return jobs.enqueue(queue, minter.mint("JOB"), b"p")


def refusals(node: Node) -> int:
    stats = node.info("errorstats")
    return sum(int(stats.get(f"errorstat_{kind}", "=0").partition("=")[2]) for kind in ("ASK", "TRYAGAIN"))


async def test_any_seed_node_reaches_all_queues_and_the_home_node(cluster: ClusterServers) -> None:
    queues = [cluster.queue_on(primary) for primary in cluster.primaries]
    home = cluster.primary_of("emq")
    nobody_first = f"valkey://127.0.0.1:{cluster.reserve_port()},{cluster.nodes[2].address}"
    for url in (cluster.url, cluster.nodes[-1].tcp_url, nobody_first):
        async with both(url, wire="auto") as runs:
            for run in runs:
                assert await run(*map(send, queues)) == [ADMITTED] * 3
            await until(lambda: len(home.execute("KEYS", f"{NODE_PREFIX}*")) == 1, "one lease for the process")
        assert home.execute("KEYS", f"{NODE_PREFIX}*") == []
    assert [cluster.primary_of(queue).execute("ZCARD", keys(queue).pending) for queue in queues] == [6, 6, 6]
    assert home.execute("GET", VERSION) == FENCE.encode()
    assert set(home.execute("HKEYS", INDEX)) == {queue.encode() for queue in queues}


async def test_raw_commands_are_routed_by_key(cluster: ClusterServers) -> None:
    async with both(cluster.url) as runs:
        for run in runs:
            for key in ("a", "b", "c", b"{d}\xff", b"\xfe"):
                calls = raw("SET", key, "{not the key}"), raw("GETDEL", key)
                assert [await run(call) for call in calls] == [[b"OK"], [b"{not the key}"]]
            (crossed,) = await run(raw("MGET", "a", "b"))
            assert crossed.reply.startswith("CROSSSLOT")


def test_calls_can_be_addressed_to_each_primary(cluster: ClusterServers) -> None:
    with connect(cluster.url, **PATIENT) as conn:
        assert conn.is_cluster
        ask = [Call("id", (), ("MYID",), as_text, command="CLUSTER", home=home) for home in conn.run(primaries())]
        assert conn.run_many(ask) == [primary.id for primary in cluster.primaries]


@pytest.mark.table
@pytest.mark.parametrize("kind", [0, 1], ids=["async", "blocking"])
async def test_calls_for_a_migrating_queue_wait_in_order_without_blocking_other_queues(
    cluster: ClusterServers, kind: int
) -> None:
    queue = f"moving-{kind}"
    source = cluster.primary_of(queue)
    neighbour = cluster.queue_on(source)
    async with both(cluster.url) as runs:
        run = runs[kind]
        await run(first := send(queue))
        move = cluster.begin_move(queue)
        try:
            before = refusals(source)
            row, pending = first.keys
            counted = [call for _ in range(20) for call in (send(queue), jobs.pending_size(queue))]
            waiting = run(jobs.claim(queue), raw("EXISTS", row), raw("EXISTS", pending), *counted, send(neighbour))
            several_keys = run(raw("EXISTS", row, keys(queue).dead))
            await until(lambda: refusals(source) > before + 5, "several tries")
            await until(lambda: source.execute("ZCARD", keys(neighbour).pending) == 1, "the call behind them runs")
            assert await run(send(neighbour)) == [ADMITTED]
            assert not waiting.done()
        finally:
            move.finish()
        claimed, *rest = await waiting
        assert claimed.id == first.subject
        assert rest == [1, 0, *(answer for size in range(1, 21) for answer in (ADMITTED, size)), ADMITTED]
        assert await several_keys == [1]


async def test_with_patience_set_to_0_calls_to_a_queue_fail_only_while_it_is_migrating(
    cluster: ClusterServers,
) -> None:
    neighbour = cluster.queue_on(cluster.primary_of("hasty"))
    async with both(cluster.url, patience=0) as runs:
        await runs[0](send("hasty"))
        move = cluster.begin_move("hasty")
        try:
            for run in runs:
                refused, _, other = await run(send("hasty"), jobs.pending_size("hasty"), send(neighbour))
                assert isinstance(refused, ServerError)
                assert refused.passes
                assert other is ADMITTED
        finally:
            move.finish()
        assert await runs[0](scan(keys("hasty"), "pending", b"0")) == [(b"0", (b"emq:{hasty}:pending",))]
        cluster.move("hasty")
        assert await runs[1](send("hasty")) == [ADMITTED]


async def test_blpop_follows_its_queue_to_another_node(cluster: ClusterServers) -> None:
    wake, source = keys("parked").wake, cluster.primary_of("parked")
    async with both(cluster.url) as runs:
        waits = [run(raw("BLPOP", wake, 0)) for run in runs]
        await until(lambda: source.info("clients")["blocked_clients"] == "2", "both wait")
        cluster.move("parked").execute("LPUSH", wake, 1, 1)
        assert await asyncio.gather(*waits) == [[[wake.encode(), b"1"]]] * 2


async def test_scripts_are_reloaded_on_a_node_after_script_flush(cluster: ClusterServers, queue: str) -> None:
    async with both(cluster.url) as runs:
        for size, run in zip((2, 4), runs, strict=True):
            await run(send(queue))
            cluster.primary_of(queue).execute("SCRIPT", "FLUSH")
            assert await run(send(queue), jobs.pending_size(queue)) == [ADMITTED, size]


@pytest.mark.chaos
@pytest.mark.deadline(120)
async def test_calls_keep_their_order_while_clients_race_to_load_scripts_after_a_failover(
    start_cluster: StartCluster,
) -> None:
    cluster = start_cluster(replicas=1)
    first = cluster.primary_of("emq")
    queues = [cluster.queue_on(first, prefix) for prefix in "ab"]
    scripts = [
        TextScript(f"note{n}", f"#!lua\nlocal n = {n} return redis.call('APPEND', KEYS[1], ARGV[1])") for n in range(3)
    ]
    async with both(cluster.url) as runs:

        async def lengths() -> list[list[int]]:
            calls = ([note(queue, "x", scripts[n // 20]) for n in range(60)] for queue in queues)
            return await asyncio.gather(*(run(*some) for run, some in zip(runs, calls, strict=True)))

        assert await lengths() == [list(range(1, 61))] * 2
        await asyncio.to_thread(cluster.fail_over, first)
        assert await lengths() == [list(range(61, 121))] * 2


@pytest.mark.chaos
@pytest.mark.deadline(120)
async def test_calls_and_subscriptions_follow_failovers_of_the_home_node(start_cluster: StartCluster) -> None:
    cluster = start_cluster(replicas=1)
    first = cluster.primary_of("emq")
    second, queue = cluster.replicas_of(first)[0], cluster.queue_on(first)
    url, other = second.tcp_url, cluster.nodes[0]
    async with both(url) as runs:
        planned = asyncio.ensure_future(asyncio.to_thread(cluster.fail_over, first))
        answers = []
        while not planned.done():
            answers += (answer for (answer,) in await asyncio.gather(*(run(send(queue)) for run in runs)))
            await asyncio.sleep(0.02)  # a steady trickle
        assert await planned is second
        (size,) = await runs[0](jobs.pending_size(queue))
        # The primary may step down between a connector's write and its WAIT, so that it can't confirm that one write.
        unconfirmed = [answer for answer in answers if answer != ADMITTED]
        assert all(error.sent and "could not wait for its replicas" in str(error) for error in unconfirmed)
        assert (len(unconfirmed) <= len(runs), size) == (True, len(answers))
        with connect(url, **PATIENT) as listener, listener.subscribe("news") as heard:
            async with aconnect(url, **PATIENT) as alistener, alistener.subscribe("news") as aheard:
                cluster.wait_replicated()
                second.kill9()
                await until(lambda: heard.get(0.01) or (heard.restored and aheard.restored), "both subscribe elsewhere")
                waiting = [run(send(queue)) for run in runs]
                # The node in the URL is gone, and with it the home. That holds up neither old nor new connectors.
                async with both(url) as new_runs:
                    for number, run in enumerate((*runs, *new_runs)):
                        assert await run(send(cluster.queue_on(other, f"new{number}"))) == [ADMITTED]
                assert not any(each.done() for each in waiting)
                await asyncio.to_thread(cluster.fail_over, second)
                assert await asyncio.gather(*waiting) == [[ADMITTED]] * 2
                other.execute("PUBLISH", "news", "back")
                assert [message and message.data for message in (await aheard.get(), heard.get())] == [b"back"] * 2
    assert first.execute("ZCARD", keys(queue).pending) == size + 2


@pytest.mark.chaos
async def test_down_node_delays_or_fails_only_its_own_calls(start_cluster: StartCluster) -> None:
    cluster = start_cluster()
    other, home, _ = cluster.primaries
    queue = cluster.queue_on(home)
    async with both(cluster.url) as runs, both(cluster.url, patience=0.2, lease_node=False) as hasty_runs:
        home.freeze()
        waiting = [run(send(queue)) for run in runs]
        for number, run in enumerate(runs):
            assert await run(send(cluster.queue_on(other, f"new{number}"))) == [ADMITTED]
        assert not any(each.done() for each in waiting)
        home.thaw()
        assert await asyncio.gather(*waiting) == [[ADMITTED]] * 2
        await until(lambda: home.execute("HLEN", INDEX) == 3, "the queues are listed after all")
        home.kill9()
        for run in hasty_runs:
            failed, answer = await run(send(queue), jobs.pending_size(cluster.queue_on(other)))
            assert isinstance(failed, DisconnectedError)
            assert (failed.sent, answer) == (False, 0)
            assert home.address in str(failed)
            assert "unavailable since" in str(failed)
        waiting = [run(send(queue)) for run in runs]
    assert all(isinstance(error, EchoMQError) for (error,) in await asyncio.gather(*waiting))  # closing ends the wait


@pytest.mark.chaos
async def test_idle_and_busy_subscriptions_move_off_a_removed_node(start_cluster: StartCluster) -> None:
    cluster = start_cluster()
    other, home, third = cluster.primaries
    options: dict[str, Any] = {"lease_node": False, "timeout": 50, "call_timeout": 4}  # which is how often it pings
    with connect(cluster.url, **options) as listener, listener.subscribe("news") as heard:
        async with aconnect(cluster.url, **options) as alistener, alistener.subscribe("news") as aheard:
            home.execute("FLUSHALL")
            home.execute("CLUSTER", "RESET")

            async def both_have_moved():
                with suppress(DisconnectedError):
                    async with alistener.subscribe("other news"):  # the removed node still confirms this
                        pass
                return heard.get(0.01) or (heard.restored and aheard.restored)

            await until(both_have_moved, "both subscribe elsewhere")
            await until(lambda: sum(n.execute("PUBSUB", "NUMSUB", "news")[1] for n in (other, third)) == 2, "they hear")
            other.execute("PUBLISH", "news", "back")
            assert [message and message.data for message in (await aheard.get(), heard.get())] == [b"back"] * 2
    home.kill9()


async def test_scan_on_a_single_node_cluster_does_not_use_eval(start_server: Callable[..., Server]) -> None:
    with reserved_port() as bus:
        server = start_server(tcp=True, options=["--cluster-enabled", "yes", "--cluster-port", str(bus)])
    with server.client() as client:
        client.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        client.execute("ACL", "SETUSER", "ann", "on", "nopass", "~*", "+@all", "-eval")
        await until(lambda: b"cluster_state:ok" in client.execute("CLUSTER", "INFO"))
    async with both(server.tcp_url.replace("//", "//ann@")) as runs:
        for run in runs:
            assert await run(scan(keys("mail"), "*", b"0")) == [(b"0", ())]


def test_error_of_a_password_function_is_reported_for_a_node_whatever_its_attributes(cluster: ClusterServers) -> None:
    errors: list[Exception] = []

    def password() -> str:
        if errors:
            raise errors[0]
        return "any"

    other = next(node for node in cluster.primaries if node is not cluster.primary_of("emq"))
    with EchoMQ(cluster.url, password=password, patience=0) as mq:
        mq.connection()
        errors.append(URLError(TimeoutError()))  # like `SSLError`, it has a `reason`, but that is no text
        with pytest.raises(DisconnectedError, match="password function raised URLError"):
            mq.run(jobs.pending_size(cluster.queue_on(other)))
