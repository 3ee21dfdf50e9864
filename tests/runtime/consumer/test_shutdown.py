"""A stop waits, then cancels, then hands back: no failure is spent and no token is lowered."""

from __future__ import annotations

import asyncio
import gc
import threading
from itertools import groupby

import pytest

from echomq.protocol.replies import Claimed
from echomq.runtime import ConnectionFactory, Consumer, Later, Retry
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


def released(scene: ConsumerScene, job_id: str) -> bool:
    row = scene.row(job_id)
    assert "failures" not in row
    assert "last_error" not in row
    return (row["state"], row["attempts"]) == ("pending", "1") and scene.size("active") == 0


async def test_running_jobs_can_finish_within_the_grace_period(scene: ConsumerScene) -> None:
    scene.enqueue(count=5)
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        await go.wait()

    async with scene.consuming(handler, concurrency=3, grace_ms=MINUTE) as consumer:
        await until(lambda: consumer.in_hand == 3)
        stopping = asyncio.ensure_future(consumer.stop(MINUTE))
        await asyncio.sleep(0)
        go.set()
        await stopping
    assert consumer.tally.completed == 3
    assert scene.size("pending") == 2, "it claimed while it was stopping"


async def test_job_running_past_the_grace_period_is_cancelled_and_released(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    cancelled = asyncio.Event()

    async def handler(job: Claimed) -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            cancelled.set()
            raise

    async with scene.consuming(handler) as consumer:
        await until(lambda: consumer.in_hand == 1)
        await consumer.stop(grace_ms=20)
    assert cancelled.is_set()
    assert released(scene, job_id)
    assert consumer.tally.released == 1


@pytest.mark.parametrize("how", ["raises", "fails", "returns", "snoozes"])
async def test_cancelled_handler_releases_its_job_on_failure_but_can_complete_or_snooze(
    scene: ConsumerScene, how: str
) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> object:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            if how == "raises":
                raise ValueError("while cleaning up") from None
            if how == "fails":
                return Retry("while cleaning up")
        return Later(MINUTE) if how == "snoozes" else None

    async with scene.consuming(handler) as consumer:
        await until(lambda: consumer.in_hand == 1)
        await consumer.stop(grace_ms=0)
    match how:
        case "raises" | "fails":
            assert released(scene, job_id)
        case "returns":
            assert consumer.tally.completed == 1
        case _:
            assert scene.size("schedule") == 1


async def test_stop_releases_the_job_of_a_handler_that_swallows_cancellation(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        while not go.is_set():
            try:
                await go.wait()
            except asyncio.CancelledError:
                continue

    async with scene.consuming(handler) as consumer:
        await until(lambda: consumer.in_hand == 1)
        await consumer.stop(grace_ms=0)
        assert released(scene, job_id)
        go.set()
        await until(lambda: len(asyncio.all_tasks()) == 1)
    assert released(scene, job_id), "its late end was settled"


async def test_second_stop_without_grace_releases_jobs_at_once(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        while True:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                if stop_swallowing.is_set():
                    raise
            except GeneratorExit:
                ended.append(job.id)
                raise

    stop_swallowing, ended = asyncio.Event(), list[str]()
    async with scene.consuming(handler) as consumer:
        await until(lambda: consumer.in_hand == 1)
        first = asyncio.ensure_future(consumer.stop(grace_ms=MINUTE))
        await asyncio.sleep(0)
        assert not first.done()
        await consumer.stop(grace_ms=0)
        await first
        assert released(scene, job_id)
        gc.collect()
        assert not ended, "its task was collected while it waited"
        stop_swallowing.set()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


@pytest.mark.usefixtures("no_early_markers")
async def test_stop_releases_thread_jobs_after_coroutine_jobs(scene: ConsumerScene) -> None:
    plain, coroutine = scene.enqueue("plain"), scene.enqueue("coroutine")
    go, awaited = threading.Event(), threading.Event()
    order: list[str] = []

    async def forever() -> None:
        awaited.set()
        await asyncio.Event().wait()

    def handler(job: Claimed) -> object:
        if job.payload == b"plain":
            go.wait()
            return None
        return forever()

    async with scene.consuming(handler, concurrency=2) as consumer:
        await until(lambda: consumer.in_hand == 2)
        await until(awaited.is_set)  # its own thread is done with it
        await until(lambda: scene.size("active") == 2)
        channel = scene.server.client()
        channel.execute("CONFIG", "SET", "slowlog-log-slower-than", "0")
        channel.execute("SLOWLOG", "RESET")
        await consumer.stop(grace_ms=0)
        for entry in reversed(channel.execute("SLOWLOG", "GET", "1000")):
            words = [word.decode(errors="replace") for word in entry[3]]
            for kind, ids in (("plain", plain), ("coroutine", coroutine)):
                if words[0].upper() == "EVALSHA" and any(word.endswith(f"job:{ids[0]}") for word in words):
                    order.append(kind)
        channel.execute("CONFIG", "SET", "slowlog-log-slower-than", "10000")
        channel.close()
        assert released(scene, plain[0])
        assert released(scene, coroutine[0])
        assert [kind for kind, _ in groupby(order)] == ["coroutine", "plain"]  # a script's first call is sent twice
        go.set()
    assert consumer.tally.completed == 0


async def test_job_claimed_during_stop_is_released_without_running(scene: ConsumerScene) -> None:
    """The stop comes while the claim is under way."""
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        (job_id,) = scene.enqueue(token=False)
        scene.server.freeze()
        beat = asyncio.ensure_future(consumer.beat())
        await until(lambda: consumer._slots.is_claiming)
        stop = asyncio.ensure_future(consumer.stop(MINUTE))
        await asyncio.sleep(0)
        scene.server.thaw()
        await stop
        beat.cancel()
    assert scene.seen == []
    assert consumer.tally.claimed == 1
    assert released(scene, job_id)


async def test_cancelling_all_asyncio_tasks_releases_running_jobs(scene: ConsumerScene) -> None:
    ids = scene.enqueue(count=4)

    async def handler(job: Claimed) -> None:
        await asyncio.Event().wait()

    async with scene.consuming(handler, concurrency=2) as consumer:
        await until(lambda: consumer.in_hand == 2)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await until(lambda: consumer.tally.released == 2)
    assert all(released(scene, job_id) for job_id in ids[:2])


async def test_stop_is_idempotent(scene: ConsumerScene) -> None:
    async with scene.consuming() as consumer:
        pass
    await consumer.stop()
    await consumer.stop(0)


async def test_stopping_consumer_wakes_another_consumer(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE) as other:
        await other.parked.reach(1)
        async with scene.consuming(beat_ms=MINUTE) as consumer:
            await consumer.parked.reach(1)
            parked = other.parked.count
        await other.parked.reach(parked + 1)


async def test_stop_returns_while_the_server_is_down(start_server, queue) -> None:
    server = start_server(aof=True)
    with ConsumerScene(server, queue) as scene:
        scene.enqueue()

        async def handler(job: Claimed) -> None:
            await asyncio.Event().wait()

        async with scene.consuming(handler, beat_ms=20) as consumer:
            await until(lambda: consumer.in_hand == 1)
            server.kill9()
            await consumer.stop(grace_ms=0)
        server.start()
        scene.reconnect()
        assert scene.size("active") == 1, "its lease will lapse"


@pytest.mark.usefixtures("no_early_markers")
async def test_stop_does_not_wait_for_the_call_timeout_when_the_server_is_down(start_server, queue) -> None:
    server = start_server(aof=True)
    with ConsumerScene(server, queue) as scene:
        scene.enqueue(count=3)

        async def handler(job: Claimed) -> None:
            scene.seen.append(job)
            await asyncio.Event().wait()

        dial = ConnectionFactory(server.url, timeout=3_600)  # a stop that waited for a call would outlast the test
        consumer = Consumer(dial, scene.queue, handler, concurrency=3, lease_ms=60 * MINUTE)
        await consumer.start()
        await until(lambda: len(scene.seen) == 3)
        server.kill9()
        await consumer.stop(grace_ms=0)
        server.start()
