"""Concurrent sends on one loop share a command, and each caller gets its own verdict or error."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest

from echomq import EchoMQ, Job, errors, metrics, mint
from echomq.app.client.concurrent_sends import FLUSH_AT
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import jobs
from support.apps import ahead
from support.consumer_scene import until
from support.servers import Server


@pytest.fixture
def work(mq: EchoMQ):
    return mq.job(name="work")(lambda: None)


def calls(server: Server) -> int:
    """How many scripts and native commands it has run."""
    with server.client() as client:
        lines = client.execute("INFO", "commandstats").decode().splitlines()
    ours = [line for line in lines if line.startswith(("cmdstat_evalsha", "cmdstat_emq."))]
    return sum(int(line.partition("calls=")[2].partition(",")[0]) for line in ours)


@pytest.mark.parametrize(
    ("count", "commands"), [(FLUSH_AT - 1, 1), (FLUSH_AT, 1), (FLUSH_AT + 1, 2), (15 * FLUSH_AT, 5)]
)
async def test_concurrent_sends_are_batched_into_few_commands_in_order(
    mq: EchoMQ, server: Server, queue: str, work, count: int, commands: int
) -> None:
    await work.aenqueue()
    await asyncio.gather(*(work.aenqueue() for _ in range(FLUSH_AT)))  # an earlier turn's parts do not count
    before = calls(server)
    sent = await asyncio.gather(*(work.aenqueue() for _ in range(count)))
    assert calls(server) - before == commands
    assert [job.id for job in sent] == sorted(job.id for job in sent)
    assert ahead(mq, queue) == (1 + FLUSH_AT + count, 0)
    await mq.aclose()


async def test_only_the_send_with_a_colliding_id_is_resent_with_a_new_id(
    mq: EchoMQ, queue: str, work, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await work.aenqueue()
    ids = iter([one := mint(), first.id, two := mint(), other := mint()])
    monkeypatch.setattr("echomq.app.client.sending.mint", lambda: next(ids))
    assert [job.id for job in await asyncio.gather(*(work.aenqueue() for _ in range(3)))] == [one, other, two]
    assert ahead(mq, queue) == (4, 0)
    await mq.aclose()


async def test_disconnect_gives_each_send_a_separate_error_with_its_job_id(
    start_server: Callable[..., Server], queue: str
) -> None:
    server = start_server()
    async with EchoMQ(server.url, default_queue=queue, patience=0) as mq:
        work = mq.job(name="work")(lambda: None)
        await work.aenqueue()
        server.freeze()
        sends = [asyncio.ensure_future(work.aenqueue()) for _ in range(3)]
        conn = await mq.aconnection()
        await until(
            lambda: (
                conn._reconnector is not None
                and conn._reconnector.connection is not None
                and conn._reconnector.connection.pipeline.sent
            )
        )
        server.kill9()
        lost = await asyncio.gather(*sends, return_exceptions=True)
    assert all(isinstance(error, errors.DisconnectedError) and error.sent for error in lost)
    notes = [error.__notes__ for error in lost if isinstance(error, Exception)]
    assert all(len(note) == 1 and "'work' has the id JOB" in note[0] for note in notes)
    assert len({note[0] for note in notes}) == 3


async def test_each_concurrent_send_raises_server_full_error_at_maxmemory(
    start_server: Callable[..., Server], queue: str
) -> None:
    server = start_server()
    async with EchoMQ(server.url, default_queue=queue) as mq:
        work = mq.job(name="work")(lambda: None)
        await work.aenqueue()
        with server.client() as client:
            client.execute("CONFIG", "SET", "maxmemory", 1)
        refused = await asyncio.gather(*(work.aenqueue() for _ in range(3)), return_exceptions=True)
        with server.client() as client:
            client.execute("CONFIG", "SET", "maxmemory", 0)
        assert [type(error) for error in refused] == [errors.ServerFullError] * 3
        assert len(set(map(id, refused))) == 3
        await work.aenqueue()
        assert (await mq.arun(metrics.counts(queue))).pending == 2


async def test_send_cancelled_before_the_flush_enqueues_no_job(mq: EchoMQ, queue: str, work) -> None:
    await work.aenqueue()
    sends = [asyncio.ensure_future(work.aenqueue()) for _ in range(3)]
    await asyncio.sleep(0)
    sends[1].cancel()
    gone = await asyncio.gather(*sends, return_exceptions=True)
    assert isinstance(gone[1], asyncio.CancelledError)
    assert ahead(mq, queue) == (3, 0)
    await mq.aclose()


async def test_command_awaited_after_a_buffered_send_sees_the_job(mq: EchoMQ, queue: str, work) -> None:
    await work.aenqueue()
    _, now, _ = await asyncio.gather(work.aenqueue(), mq.arun(metrics.counts(queue)), work.aenqueue())
    assert now.pending == 2
    await mq.aclose()


async def test_aclose_flushes_buffered_sends(mq: EchoMQ, queue: str, work) -> None:
    await work.aenqueue()
    send = asyncio.ensure_future(work.aenqueue())
    await asyncio.sleep(0)
    await mq.aclose()
    await send
    assert ahead(mq, queue) == (2, 0)


async def test_concurrent_sends_of_large_and_small_payloads_all_arrive(server: Server, queue: str) -> None:
    async with EchoMQ(server.url, default_queue=queue, max_payload=8 << 20) as mq:
        work = mq.job(name="work")(lambda text: None)
        await work.aenqueue("")
        texts = ["x" * size for size in (10, 3 << 20, 10, 600_000, 600_000, 600_000)]
        await asyncio.gather(*(work.aenqueue(text) for text in texts))
        assert (await mq.arun(metrics.counts(queue))).pending == 7


def unreadable(answers: object) -> object:
    raise ValueError("on purpose")


@pytest.mark.parametrize("decode", [unreadable, lambda answers: (Admission.ADMITTED,)], ids=["unreadable", "too few"])
async def test_malformed_batch_reply_raises_unexpected_reply_error_for_each_send(
    mq: EchoMQ, work, monkeypatch: pytest.MonkeyPatch, decode: Callable[[object], object]
) -> None:
    await work.aenqueue()
    enqueue_fresh = jobs.enqueue_fresh
    monkeypatch.setattr(jobs, "enqueue_fresh", lambda *sent: replace(enqueue_fresh(*sent), decode=decode))
    async with asyncio.timeout(20):
        outcomes = await asyncio.gather(*(work.aenqueue() for _ in range(3)), return_exceptions=True)
    assert [type(error) for error in outcomes] == [errors.UnexpectedReplyError] * 3
    await mq.aclose()


async def test_error_building_a_batch_fails_its_sends_but_not_other_queues(
    mq: EchoMQ, work, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = mq.job(name="other", queue="other")(lambda: None)
    await work.aenqueue()

    def refuse(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(jobs, "enqueue_fresh", refuse)
    async with asyncio.timeout(20):
        *refused, sent = await asyncio.gather(
            *(work.aenqueue() for _ in range(2)), other.aenqueue(), return_exceptions=True
        )
    assert [type(error) for error in refused] == [MemoryError] * 2
    assert isinstance(sent, Job)
    await mq.aclose()
