"""The listeners of a job that yields: loops and server-sent events, through retries and faults."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from typing import Any

import pytest

from echomq import EchoMQ, Job, JobFailed, State, Worker, mint
from echomq.errors import NoResultError, ResultError, ResultTimeoutError, StreamRestartedError
from echomq.protocol.keys import keys
from echomq.protocol.verbs import output
from support.apps import burst
from support.consumer_scene import until
from support.servers import wait_until
from support.subprocesses import Process

ODD = ["a\n\nevent: end\r\ndata: x", "\r", "\u2028\0<b>", "", None, {"id": ":"}]


def say(mq: EchoMQ, *runs: Any) -> Job[list[Any]]:
    """Send a job that yields the items of one of `runs` each time, and is dead at a "!"."""
    left = iter(runs)

    def says() -> Iterator[Any]:
        for item in next(left):
            if item == "!":
                raise OSError("a secret")
            yield item

    return mq.job(name=mint(), max_attempts=1)(says).enqueue()


def events(body: Any) -> list[tuple[str, Any]]:
    """Parse a body as a browser does."""
    blocks = b"".join(body).split(b"\n\n")[:-1]
    fields = [dict(line.split(b": ", 1) for line in block.splitlines()) for block in blocks if block != b":"]
    return [(each.get(b"event", b"message").decode(), json.loads(each[b"data"])) for each in fields]


def messages(items: Any) -> list[tuple[str, Any]]:
    return [("message", item) for item in items]


@pytest.mark.table
@pytest.mark.parametrize(
    ("second", "rest", "error"),
    [
        ("abcd", "cd", None),
        ("abc!", "c", JobFailed),
        ("xyz", "", StreamRestartedError),
        ("xy!", "", StreamRestartedError),
        ("x!", "", StreamRestartedError),
        ("a!", "", JobFailed),
        ("a", "", StreamRestartedError),
    ],
)
def test_retry_raises_stream_restarted_error_only_if_its_items_differ(
    mq: EchoMQ, second: str, rest: str, error: Any
) -> None:
    job = say(mq, "ab!", second)
    burst(mq)
    items, heard, raised = iter(job.stream(60)), "", None
    assert next(items) + next(items) == "ab"
    job.retry()
    burst(mq)
    try:
        for item in items:
            heard += item
    except ResultError as caught:
        raised = type(caught)
    assert (heard, raised) == (rest, error)


def test_sse_resumes_after_the_last_event_id_or_restarts_if_it_is_invalid(mq: EchoMQ) -> None:
    job = say(mq, "ab!", "abc")
    burst(mq)
    body = b"".join(job.stream().sse_blocking())
    assert (events([body]), b"secret" in body) == ([*messages("ab"), ("end", "dead")], False)
    last_id = body.rpartition(b"id: ")[2].split()[0].decode()
    job.retry()
    burst(mq)
    assert events(mq.handle(job.id).stream().sse_blocking(last_id)) == [*messages("c"), ("end", "completed")]
    for odd in ("2-1", "99-1", "-1-1", "0-5", "1_0-1", "\u0663-1", last_id + "\n", "9" * 1_000_000 + "-1"):
        assert events(job.stream().sse_blocking(odd)) == [("restart", None), *messages("abc"), ("end", "completed")]


async def test_sse_escapes_items_that_contain_newlines_or_field_names(mq: EchoMQ, working) -> None:
    job = await asyncio.to_thread(say, mq, ODD)
    async with working():
        assert events([part async for part in job.stream().sse()]) == [*messages(ODD), ("end", "completed")]


def test_sse_end_event_reports_a_cancelled_or_absent_job(mq: EchoMQ) -> None:
    job = say(mq)
    job.cancel("a secret")
    assert events(job.stream().sse_blocking()) == [("end", "cancelled")]
    job.remove()
    assert events(job.stream().sse_blocking()) == [("end", "absent")]
    with pytest.raises(NoResultError):
        list(job.stream())


@pytest.mark.parametrize("count", [1, 1_200])
def test_listener_past_its_timeout_gets_the_last_items_of_a_job_that_dies(mq: EchoMQ, count: int) -> None:
    job = say(mq, "a!", "a" + "b" * count + "!")
    burst(mq)
    job.retry()
    items, body = iter(job.stream(0)), job.stream(0).sse_blocking()
    assert (next(items), events([next(body)])) == ("a", messages("a"))
    burst(mq)
    assert events(body) == [*messages("b" * count), ("end", "dead")]
    assert [next(items) for _ in range(count)] == ["b"] * count
    with pytest.raises(JobFailed):
        next(items)


def test_idle_sse_sends_keep_alive_comments_and_ends_on_timeout(mq: EchoMQ, monkeypatch) -> None:
    job = say(mq)
    assert [*job.stream(0).sse_blocking()] == []
    with pytest.raises(ResultTimeoutError, match=r"within 0\.01 s: it is pending"):
        list(job.stream(0.01))
    monkeypatch.setattr("echomq.app.client.job_stream._KEEP_ALIVE_S", 0.01)
    body = job.stream().sse_blocking()
    assert next(body) == next(body) == b":\n\n"


async def test_sse_body_of_a_pending_job_begins_with_a_comment(mq: EchoMQ, monkeypatch) -> None:
    monkeypatch.setattr("echomq.app.client.job_stream._KEEP_ALIVE_S", 3_600)
    stream = (await asyncio.to_thread(say, mq)).stream(30)
    assert await anext(stream.sse()) == await asyncio.to_thread(next, stream.sse_blocking(), None) == b":\n\n"


def test_resumed_sse_sends_restart_when_a_retry_changes_an_earlier_item(mq: EchoMQ) -> None:
    job = say(mq, "abc!", "ax!")
    burst(mq)
    second_id = b"".join(job.stream().sse_blocking()).split(b"id: ")[2].split()[0].decode()
    body = job.stream().sse_blocking(second_id)
    assert events([next(body)]) == messages("c")
    job.retry()
    burst(mq)
    assert events(body) == [("restart", None), *messages("ax"), ("end", "dead")]


def test_stream_raises_if_the_job_does_not_yield_or_keeps_no_result(mq: EchoMQ) -> None:
    number = mq.job(name="number")(lambda: 1)
    job = number.enqueue()
    burst(mq)
    with pytest.raises(ResultError, match="doesn't yield"):
        list(job.stream())
    with pytest.raises(NoResultError, match="result_ttl is zero"):
        number.options(result_ttl=0).enqueue().stream()


def test_stream_in_testing_mode_times_out_with_a_hint_to_drain(server, monkeypatch) -> None:
    monkeypatch.setattr("echomq.app.client.blocking_wait.PATIENCE_S", 0.01)
    mq = EchoMQ()
    with mq.testing(server.url), pytest.raises(ResultTimeoutError, match="drain"):
        list(say(mq).stream())


@pytest.mark.parametrize(("size", "count", "on_a_page"), [(1, 1_100, 500), (40_000, 5, 2)])
def test_stream_page_is_limited_by_item_count_and_bytes(mq: EchoMQ, size: int, count: int, on_a_page: int) -> None:
    items = [str(number).zfill(size) for number in range(count)]
    job = say(mq, [*items, "!"])
    burst(mq)
    assert len(mq.run(output.read(job.queue, job.id)).items) == on_a_page
    assert events(job.stream().sse_blocking()) == [*messages(items), ("end", "dead")]


def test_items_expire_soon_after_completion_but_last_until_a_dead_job_is_removed(mq: EchoMQ) -> None:
    completed, dead = say(mq, "a"), say(mq, "a!")
    burst(mq)

    def ttl(job: Job[Any]) -> Any:
        return mq.connection().execute("TTL", keys(job.queue).subkey(job.id, "output"))

    assert ttl(completed) <= 10 < ttl(dead)
    dead.remove()
    assert ttl(dead) == -2


async def test_idle_listeners_do_not_block_the_job_or_leak_subscriptions(mq: EchoMQ, working, server) -> None:
    go_on = asyncio.Event()

    @mq.job
    async def numbers() -> AsyncIterator[int]:
        yield 0
        await go_on.wait()
        for number in range(1, 2_000):
            yield number

    async with working():
        job = await numbers.aenqueue()
        slow, body, blocking = aiter(job.stream()), job.stream().sse(), iter(job.stream())
        assert await anext(slow) == await asyncio.to_thread(next, blocking) == 0
        await anext(body)
        go_on.set()
        await job.result()
    assert [item async for item in slow] == [*range(1, 2_000)]
    del body, blocking
    await until(lambda: not [task for task in asyncio.all_tasks() if job.id in task.get_name()])
    with server.client() as client:
        await until(lambda: not client.execute("PUBSUB", "CHANNELS", f"*{job.id}*"))


@pytest.mark.slow
async def test_outage_does_not_block_yield_and_lost_items_are_rewritten(start_server, queue) -> None:
    server = start_server(aof=True)
    is_down, has_yielded, go_on = threading.Event(), threading.Event(), threading.Event()
    async with EchoMQ(server.url, default_queue=queue, patience=3_600) as mq:

        @mq.job
        def numbers() -> Iterator[int]:
            yield 0
            is_down.wait()
            yield from range(1, 100)
            has_yielded.set()
            go_on.wait()

        job, worker = await numbers.aenqueue(), Worker(mq)
        serving, items = asyncio.create_task(worker.serve()), aiter(job.stream())
        try:
            assert await anext(items) == 0
            await (await mq.aconnection()).execute("DEL", keys(queue).subkey(job.id, "output"))
            server.kill9()
            is_down.set()
            await until(has_yielded.is_set)
            server.restart()
            assert [await anext(items) for _ in range(99)] == [*range(1, 100)]
            assert await job.astate() is State.ACTIVE
        finally:
            is_down.set()
            go_on.set()
            worker.stop()
            await serving
        assert [item async for item in items] == []


async def test_listener_catches_up_when_a_full_server_accepts_items_again(start_server, monkeypatch, caplog) -> None:
    monkeypatch.setattr("echomq.app.jobs.output_writer._RETRY_S", 0.01)
    server, may_end = start_server(), asyncio.Event()
    async with EchoMQ(server.url) as mq:
        conn = await mq.aconnection()

        @mq.job(name="numbers")
        async def numbers() -> AsyncIterator[int]:
            await conn.execute("CONFIG", "SET", "maxmemory", 1)
            for number in range(3):
                yield number
            await may_end.wait()

        job = await numbers.aenqueue()
        serving, items = asyncio.create_task(Worker(mq, burst=True).serve()), aiter(job.stream())
        try:
            await until(lambda: "listeners" in caplog.text, "the warning")
            with server.client() as client:
                await until(lambda: re.search(rb"OOM:count=\d\d", client.execute("INFO", "errorstats")), "ten refusals")
            await conn.execute("CONFIG", "SET", "maxmemory", 0)
            caught_up = [await anext(items) for _ in range(3)]
        finally:
            may_end.set()
            await serving

        assert (caught_up, [item async for item in items]) == ([0, 1, 2], [])
    (warning,) = [message for message in caplog.messages if job.id in message and "listeners" in message]
    assert "maxmemory" in warning


async def test_job_whose_last_items_are_refused_completes_and_its_listener_gets_them(start_server, monkeypatch) -> None:
    monkeypatch.setattr("echomq.app.jobs.output_writer._LAST_WRITE_S", 3_600)
    async with EchoMQ(start_server().url) as mq:
        conn = await mq.aconnection()

        @mq.job(name="numbers", timeout=7_200)
        async def numbers() -> AsyncIterator[int]:
            await conn.execute("CONFIG", "SET", "maxmemory", 1)
            for number in range(3):
                yield number

        job = await numbers.aenqueue()

        await Worker(mq, burst=True).serve()

        assert [item async for item in job.stream()] == [0, 1, 2]


async def test_stream_items_are_not_broadcast_to_other_cluster_nodes(cluster, queue) -> None:
    def published() -> object:
        return cluster.primary_of(queue).info("commandstats").get("cmdstat_publish")

    async with EchoMQ(cluster.url, default_queue=queue) as mq:
        heard = asyncio.Event()

        @mq.job
        async def numbers() -> AsyncIterator[object]:
            before = published()
            for number in range(20):
                yield number
            await heard.wait()
            yield published() == before

        job = await numbers.aenqueue()
        serving, items = asyncio.create_task(Worker(mq, burst=True).serve()), aiter(mq.handle(job.id).stream())
        assert [await anext(items) for _ in range(20)] == [*range(20)]
        heard.set()
        assert [item async for item in items] == [True]
        await serving


IN_A_PROCESS = """
import os, time
from echomq import EchoMQ, Worker
mq = EchoMQ(default_queue=os.environ["QUEUE"], backoff=0)

@mq.job(name="apart", process=True)
def apart(first_run):
    yield "before"
    if not os.path.exists(first_run):
        open(first_run, "x").close()
        time.sleep(60)
    yield "after"
"""
SHORT_LEASE = "-c", "from tasks import Worker, mq; Worker(mq, lease=2).run()"


@pytest.mark.chaos
def test_stream_continues_after_its_worker_is_killed(mq: EchoMQ, server, queue, tmp_path) -> None:
    items = iter(mq.remote("apart").enqueue(str(tmp_path / "ran")).stream(50))
    with closing(Process(tmp_path, IN_A_PROCESS, server, queue, command=SHORT_LEASE)) as worker:
        assert next(items) == "before", worker.log
        wait_until((tmp_path / "ran").exists)
    with closing(Process(tmp_path, IN_A_PROCESS, server, queue, command=SHORT_LEASE)) as worker:
        assert [*items] == ["after"]
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
