"""Messages of channels: in order, restored after a reconnect, bounded for slow readers."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.errors import DisconnectedError, ServerError
from echomq.wire import AsyncConnector, AsyncSubscription, Message, aconnect, connect
from support.consumer_scene import until
from support.own_scripts import count
from support.servers import Server, wait_until

StartServer = Callable[..., Server]


def publish(server: Server, channel: str, *texts: str) -> None:
    with server.client() as client:
        client.execute_all(("PUBLISH", channel, text) for text in texts)


def subscribers(server: Server, channel: str) -> int:
    with server.client() as client:
        return int(client.execute("PUBSUB", "NUMSUB", channel)[1])


def failures(conn: AsyncConnector) -> int:
    """How many connects in a row have failed."""
    return conn._reconnector._failures if conn._reconnector is not None else 0


async def texts(subscription: AsyncSubscription, number: int) -> list[str]:
    out: list[str] = []
    while len(out) < number:
        message = await subscription.get()
        assert message is not None
        out.append(message.data.decode())
    return out


async def test_messages_and_replies_interleave_on_one_connection(server: Server, queue: str) -> None:
    channel = f"emq:{{{queue}}}:events"
    async with aconnect(server.url) as conn, conn.subscribe(channel) as subscription:
        for i in range(1, 51):
            assert await conn.run(count(queue)) == i
            await conn.execute("PUBLISH", channel, str(i))
        assert await texts(subscription, 50) == [str(i) for i in range(1, 51)]


async def test_iteration_subscribes_and_breaking_out_unsubscribes(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn:
        seen: list[Message] = []

        async def read() -> None:
            async for message in conn.subscribe(queue, queue + "2"):
                seen.append(message)
                if len(seen) == 3:
                    break

        reading = asyncio.create_task(read())
        await until(lambda: subscribers(server, queue + "2"))
        publish(server, queue, "a", "b")
        publish(server, queue + "2", "c")
        await reading
        assert seen == [Message(queue, b"a"), Message(queue, b"b"), Message(queue + "2", b"c")]
        await until(lambda: not subscribers(server, queue))
        assert await conn.execute("PING") == b"PONG"


async def test_two_subscriptions_to_one_channel_receive_messages_independently(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn:
        async with conn.subscribe(queue) as one:
            async with conn.subscribe(queue) as two:
                publish(server, queue, "x")
                assert await texts(one, 1) == await texts(two, 1) == ["x"]
            publish(server, queue, "y")
            assert await texts(one, 1) == ["y"]
        await until(lambda: not subscribers(server, queue))


async def test_a_subscription_survives_a_killed_connection(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn, conn.subscribe(queue) as subscription:
        for turn in range(1, 4):
            with server.client() as client:
                # On Valkey and Redis 7 a RESP3 subscriber counts as pubsub.
                client.execute("CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes")
            await until(lambda turn=turn: subscription.restored == turn and subscribers(server, queue))
            publish(server, queue, f"m{turn}")
            assert await texts(subscription, 1) == [f"m{turn}"]
            assert await conn.execute("PING") == b"PONG"


async def test_subscription_survives_a_server_restart(start_server: StartServer, queue: str) -> None:
    server = start_server()
    async with aconnect(server.url, timeout=0.5, connect_timeout=30) as conn, conn.subscribe(queue) as subscription:
        await asyncio.to_thread(server.kill9)
        await until(lambda: failures(conn) > 1)
        await asyncio.to_thread(server.start)
        await until(lambda: subscribers(server, queue))
        publish(server, queue, "back")
        assert await texts(subscription, 1) == ["back"]


async def test_full_buffer_keeps_the_newest_messages_and_counts_dropped_ones(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn, conn.subscribe(queue, buffer=10) as subscription:
        publish(server, queue, *map(str, range(100)))
        await until(lambda: subscription.dropped == 90)
        assert await texts(subscription, 10) == [str(i) for i in range(90, 100)]


async def test_closing_the_connector_ends_the_iteration(server: Server, queue: str) -> None:
    conn = await aconnect(server.url)

    async def read() -> list[Message]:
        return [message async for message in conn.subscribe(queue)]

    reading = asyncio.create_task(read())
    await until(lambda: subscribers(server, queue))
    publish(server, queue, "last")
    await conn.close()
    assert [message.data for message in await reading] == [b"last"]


async def test_denied_channel_raises_noperm_and_leaves_the_connector_usable(
    start_server: StartServer, queue: str
) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all", "resetchannels", "&open")
    async with aconnect(f"unix://ann:pw@{server.socket_path}") as conn:
        with pytest.raises(ServerError, match="NOPERM"):
            async with conn.subscribe("secret"):
                pass
        async with conn.subscribe("open") as subscription:
            publish(server, "open", "x")
            assert await texts(subscription, 1) == ["x"]
        assert await conn.run(count(queue)) == 1


async def test_cancelled_get_loses_no_message(server: Server, queue: str) -> None:
    async with aconnect(server.url) as conn, conn.subscribe(queue) as subscription:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await subscription.get()
        publish(server, queue, "x")
        assert await texts(subscription, 1) == ["x"]


@pytest.mark.parametrize("channels", [(), ("a", 1), ("",)])
async def test_subscribe_rejects_invalid_channel_names(server: Server, channels: tuple[str, ...]) -> None:
    async with aconnect(server.url) as conn:
        with pytest.raises(InvalidInputError):
            conn.subscribe(*channels)


# Blocking


def test_blocking_get_returns_messages_or_none_on_timeout(server: Server, queue: str) -> None:
    with connect(server.url) as conn, conn.subscribe(queue) as subscription:
        publish(server, queue, "a", "b")
        assert [subscription.get(timeout=40) for _ in range(2)] == [Message(queue, b"a"), Message(queue, b"b")]
        assert subscription.get(timeout=0.05) is None
        assert conn.run(count(queue)) == 1


def test_a_blocking_subscription_survives_a_killed_connection(server: Server, queue: str) -> None:
    with connect(server.url) as conn, conn.subscribe(queue) as subscription:
        for turn in range(1, 4):
            with server.client() as client:
                client.execute("CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes")
            while subscription.restored < turn:
                assert subscription.get(timeout=0.05) is None
            publish(server, queue, f"m{turn}")
            assert subscription.get(timeout=40) == Message(queue, f"m{turn}".encode())


def test_blocking_subscription_survives_a_server_restart(start_server: StartServer, queue: str) -> None:
    server = start_server()
    with connect(server.url, timeout=0.3, connect_timeout=30) as conn, conn.subscribe(queue) as subscription:
        server.kill9()
        assert subscription.get(timeout=0.1) is None
        server.start()
        while not subscribers(server, queue):
            assert subscription.get(timeout=0.05) is None
        publish(server, queue, "back")
        assert subscription.get(timeout=40) == Message(queue, b"back")


def test_closing_the_connector_ends_iteration_in_another_thread(server: Server, queue: str) -> None:
    conn = connect(server.url)
    seen: list[Message] = []

    def read() -> None:
        with conn.subscribe(queue) as subscription:
            seen.extend(subscription)

    reading = threading.Thread(target=read, daemon=True)
    reading.start()
    wait_until(lambda: subscribers(server, queue), what="a subscription")
    publish(server, queue, "last")
    wait_until(lambda: seen, what="the message")
    conn.close()
    reading.join()
    with pytest.raises(DisconnectedError):
        conn.subscribe(queue)


async def listen(conn: AsyncConnector, *channels: str) -> bytes:
    async with conn.subscribe(*channels) as subscription:
        return (await subscription.get()).data


async def cancel(task: asyncio.Task, *, repeatedly: bool) -> None:
    """Cancel a task once, or at each of its waits, as a cancel scope of anyio does."""
    task.cancel()
    while repeatedly and not task.done():
        await asyncio.sleep(0)
        task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


@pytest.mark.parametrize("repeatedly", [False, True])
async def test_subscriber_that_is_cancelled_as_it_starts_leaves_exactly_the_channels_of_the_others(
    server: Server, queue: str, repeatedly: bool
) -> None:
    async with aconnect(server.url) as conn:
        for turns in range(6):
            shared, own = f"{queue}-shared-{turns}", f"{queue}-own-{turns}"
            leaves = asyncio.create_task(listen(conn, shared, own))
            stays = asyncio.create_task(listen(conn, shared))
            for _ in range(turns):
                await asyncio.sleep(0)
            await cancel(leaves, repeatedly=repeatedly)
            await conn.execute("PING")  # the server has then seen all earlier commands
            await conn.execute("PING")
            assert (subscribers(server, shared), subscribers(server, own)) == (1, 0), turns
            publish(server, shared, "news")
            assert await stays == b"news"


async def test_subscriber_that_gives_up_in_an_outage_leaves_exactly_the_channels_of_the_others(
    start_server: StartServer, queue: str
) -> None:
    server = start_server()
    async with aconnect(server.url, call_timeout=3600) as conn:
        server.kill9()
        await until(lambda: conn.wire is None)
        leaves, stays = asyncio.create_task(listen(conn, queue, "own")), asyncio.create_task(listen(conn, queue))
        await until(lambda: failures(conn))
        await cancel(leaves, repeatedly=False)
        server.start()
        await until(lambda: subscribers(server, queue))
        await conn.execute("PING")
        assert subscribers(server, "own") == 0
        publish(server, queue, "news")
        assert await stays == b"news"


@pytest.mark.parametrize("is_subscribed", [False, True])
async def test_close_does_not_wait_at_a_silent_server_for_a_cancelled_subscriber(
    start_server: StartServer, queue: str, is_subscribed: bool
) -> None:
    server = start_server()
    async with aconnect(server.url, timeout=3600, call_timeout=3600, lease_node=False) as conn:
        if not is_subscribed:
            server.freeze()
        listener = asyncio.create_task(listen(conn, queue))
        await asyncio.sleep(0)
        if is_subscribed:
            await conn.execute("PING")
            server.freeze()
        await cancel(listener, repeatedly=True)
        closing = asyncio.create_task(conn.close())
        try:
            await until(closing.done, "the end of close")
        finally:
            server.thaw()
