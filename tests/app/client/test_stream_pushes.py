"""Items are pushed to listeners, which fall back to the stored list. Most tests turn off polling by time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from queue import SimpleQueue

import pytest

from echomq import EchoMQ
from echomq.app.client import stream_pushes, stream_reader
from echomq.errors import ResultTimeoutError, StaleTokenError, StreamRestartedError
from echomq.protocol.keys import keys
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import output
from support.consumer_scene import until
from support.deployments.managed import NO_ADMIN

HOUR_S = 3_600


class Stream:
    """A job whose items the test writes itself, as a run would."""

    def __init__(self, server, job) -> None:
        self.server, self.job, self.items, self.token = server, job, [], 0
        self.row, self.channel = keys(job.queue).job(job.id), output.channel(job.queue, job.id, 0)
        self.retry()

    def execute(self, *words):
        with self.server.client() as client:
            return client.execute(*words)

    def retry(self) -> None:
        self.items, self.token = [], self.execute("HINCRBY", self.row, "attempts", 1)

    async def write(self, *texts, **options):
        first, claimed = len(self.items), Claimed(self.job.id, b"", self.token, 0, 0, None)
        items = self.items + [f'["{text}"]'.encode() for text in texts]
        written = await self.job.mq.arun(output.put(self.job.queue, claimed, items, first, keep_ms=600_000, **options))
        self.items = items
        return written

    def write_without_a_push(self, text) -> None:
        self.items.append(f'["{text}"]'.encode())
        self.execute("RPUSH", f"{self.row}:output", self.items[-1])

    def subscribers(self) -> int:
        return self.execute("PUBSUB", "NUMSUB", self.channel)[1]

    async def subscribed(self, items):
        """Return `items` once it has subscribed and has got a first item."""
        first = asyncio.create_task(next_of(items))
        await until(self.subscribers)
        await self.write("first")
        assert await first == "first"
        return items


async def next_of(items):
    return await (asyncio.to_thread(next, items, None) if isinstance(items, Iterator) else anext(items, None))


async def take(items, count):
    return [await next_of(items) for _ in range(count)]


@pytest.fixture
def stream(mq, server):
    return Stream(server, mq.job(name="words")(lambda: None).enqueue())


@pytest.fixture
def no_timers(monkeypatch):
    for name in ("_SHORTEST_PAUSE_S", "_LONGEST_PAUSE_S", "_PAUSE_WITH_PUSHES_S"):
        monkeypatch.setattr(stream_reader, name, HOUR_S)
    monkeypatch.setattr(stream_pushes, "_IDLE_S", HOUR_S)


@pytest.fixture(params=[aiter, iter], ids=["async", "blocking"])
def iterate(request):
    return request.param


@pytest.mark.parametrize("is_async", [True, False])
async def test_items_and_result_are_pushed_without_buffering_or_polling(
    mq, server, working, no_timers, monkeypatch, iterate, is_async
):
    for name in ("_PAUSE_PER_WRITER_S", "_LONGEST_PAUSE_S"):
        monkeypatch.setattr(f"echomq.app.jobs.output_writer.{name}", HOUR_S)
    words = SimpleQueue()

    def plain() -> Iterator[str]:
        yield from iter(words.get, None)

    async def awaited() -> AsyncIterator[str]:
        while word := await asyncio.to_thread(words.get):
            yield word

    job = await mq.job(awaited if is_async else plain).aenqueue()
    items = iterate(job.stream())
    first = asyncio.create_task(next_of(items))
    with server.client() as client:
        await until(lambda: client.execute("PUBSUB", "CHANNELS", f"*{job.id}*"))
    async with working():
        try:
            for word in "abcd":
                words.put(word)
                assert await (first if word == "a" else next_of(items)) == word
        finally:
            words.put(None)
        assert await next_of(items) is None


async def test_a_pushed_item_needs_no_read_of_the_stored_list(stream, no_timers, iterate):
    items = await stream.subscribed(iterate(stream.job.stream()))
    await stream.write("a", "b")
    stream.execute("DEL", f"{stream.row}:output")
    assert await take(items, 2) == ["a", "b"]


async def test_item_is_not_pushed_if_nobody_subscribes_or_an_earlier_item_was_not_stored(stream, no_timers):
    assert await stream.write() == (0, False)
    items = await stream.subscribed(aiter(stream.job.stream()))
    assert await stream.write("a") == (2, True)
    stream.items.append(b'["never stored"]')
    assert await stream.write("b") == (2, False)
    await items.aclose()


async def test_lost_repeated_large_and_malformed_pushes_give_each_item_once(stream, no_timers, iterate):
    items = await stream.subscribed(iterate(stream.job.stream()))
    stream.write_without_a_push("lost")
    await stream.write("a")
    assert await take(items, 2) == ["lost", "a"]
    stream.items.pop()
    await stream.write("a", "b")
    assert await next_of(items) == "b"
    await stream.write(large := "x" * output.PUSH_BYTES)
    assert await next_of(items) == large
    stream.execute("PUBLISH", stream.channel, b"\xc1 no push")
    await stream.write("c")
    assert await next_of(items) == "c"


async def test_write_with_a_stale_token_reaches_no_listener(stream, no_timers):
    items = await stream.subscribed(aiter(stream.job.stream()))
    stream.execute("HINCRBY", stream.row, "attempts", 1)
    with pytest.raises(StaleTokenError):
        await stream.write("stale")
    stream.retry()
    await stream.write("first", "fresh")
    assert await next_of(items) == "fresh"


async def test_the_push_of_a_retry_is_not_appended_to_the_items_of_the_earlier_run(stream, no_timers, iterate):
    items = await stream.subscribed(iterate(stream.job.stream()))
    stream.retry()
    await stream.write("other", "second")
    with pytest.raises(StreamRestartedError):
        await next_of(items)
    await until(lambda: not stream.subscribers())


async def test_push_from_another_database_does_not_reach_the_listener(stream, no_timers):
    items = await stream.subscribed(aiter(stream.job.stream()))
    assert not (await stream.write("foreign", database=1)).was_pushed
    await items.aclose()


async def test_a_slow_listener_drops_pushes_and_still_gets_every_item(stream, no_timers, iterate):
    items = await stream.subscribed(iterate(stream.job.stream()))
    fast, words = aiter(stream.job.stream()), [str(number) for number in range(3 * stream_pushes._MAX_PUSHES)]
    for word in words:
        await stream.write(word)
    assert await take(fast, 1 + len(words)) == ["first", *words]
    assert await take(items, len(words)) == words


async def test_a_receiver_keeps_only_the_newest_pushes(mq, stream, no_timers):
    slow, fast = (stream_pushes.PushReceiver(mq.backend.connections, stream.job.queue, stream.job.id) for _ in "ab")
    assert await slow.wait(HOUR_S) == await fast.wait(HOUR_S) == [None]
    for _ in range(100):
        await stream.write("x" * output.PUSH_BYTES)
        await fast.wait(HOUR_S)
    assert [(push.total, push.items) for push in await slow.wait(0)] == [(total, []) for total in range(69, 101)]
    slow.close()
    fast.close()


async def test_listeners_share_a_connection_and_unsubscribe_when_dropped(stream, no_timers, iterate):
    listeners = [iterate(stream.job.stream()) for _ in range(3)]
    for word in "abc":
        waiting = asyncio.gather(*map(next_of, listeners))
        await until(stream.subscribers)
        await stream.write(word)
        assert await waiting == [word] * 3
    assert stream.subscribers() == 1
    listeners.clear()
    await until(lambda: not stream.subscribers())
    await until(lambda: not [task for task in asyncio.all_tasks() if stream.job.id in task.get_name()])


async def test_idle_listener_is_unsubscribed_and_can_resume(stream, monkeypatch, iterate):
    monkeypatch.setattr(stream_pushes, "_IDLE_S", 0.1)
    items = await stream.subscribed(iterate(stream.job.stream()))
    await until(lambda: not stream.subscribers())
    await stream.write("later")
    assert await next_of(items) == "later"


async def test_a_listener_polls_when_pushes_stop(stream, monkeypatch):
    monkeypatch.setattr(stream_reader, "_PAUSE_WITH_PUSHES_S", 0.01)
    items = await stream.subscribed(aiter(stream.job.stream()))
    await stream.write("pushed")
    assert await next_of(items) == "pushed"
    stream.write_without_a_push("polled")
    assert await next_of(items) == "polled"
    monkeypatch.setattr(stream_reader, "_PAUSE_WITH_PUSHES_S", HOUR_S)
    for word in "ab":
        stream.write_without_a_push(word)
        assert await next_of(items) == word


async def test_constant_pushes_do_not_postpone_the_timeout(stream):
    await stream.write("a")

    async def write_after_each_item():
        async for item in stream.job.stream(0.1):
            await stream.write(item)

    with pytest.raises(ResultTimeoutError):
        await write_after_each_item()


async def test_listener_keeps_receiving_items_after_aclose(mq, stream, no_timers, iterate):
    items = await stream.subscribed(iterate(stream.job.stream()))
    await mq.aclose()
    for word in "ab":
        await stream.write(word)
        assert await next_of(items) == word


async def test_revoked_channel_permission_falls_back_to_polling_and_warns_once(server, queue, caplog, monkeypatch):
    monkeypatch.setattr(stream_reader, "_PAUSE_WITH_PUSHES_S", 0.01)
    stream_pushes._warn_once_of_refusal.cache_clear()
    with server.client() as client:
        client.execute("ACL", "SETUSER", queue, *NO_ADMIN)
        try:
            async with EchoMQ(server.url.replace("://", f"://{queue}:pw@"), default_queue=queue) as mq:
                stream = Stream(server, await mq.job(name="words")(lambda: None).aenqueue())
                early = await stream.subscribed(aiter(stream.job.stream()))
                client.execute("ACL", "SETUSER", queue, "resetchannels")
                both = asyncio.gather(take(early, 1), take(aiter(stream.job.stream()), 2))
                await until(lambda: "refused a subscription" in caplog.text)
                assert await stream.write("a") == (2, False)
                assert await both == [["a"], ["first", "a"]]
                assert caplog.text.count("refused a subscription") == 1
                await until(lambda: not mq.backend.connections.listener()._reconnector._channels)
        finally:
            client.execute("ACL", "DELUSER", queue)
