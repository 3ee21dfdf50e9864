"""Of many idle workers one beats for all, and the others step in when it says nothing."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from echomq import EchoMQ, Worker
from echomq.protocol.verbs import jobs
from echomq.runtime import Consumer
from echomq.runtime.maintenance.shared_upkeep import FEW, SharedUpkeep
from echomq.runtime.wakes import bundle
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000
BEAT = 100
MANY = 8


@asynccontextmanager
async def fleet(scene: ConsumerScene, count: int = MANY, **options: Any) -> AsyncGenerator[list[Consumer]]:
    async with AsyncExitStack() as stack:
        consumers = [await stack.enter_async_context(scene.consuming(**options)) for _ in range(count)]
        await until(lambda: scene.size("workers") >= count and all(each.idle for each in consumers))
        yield consumers


async def until_one_beats_for_all(scene: ConsumerScene) -> None:
    """Wait for three announcements with hardly a script between them. A beat and its announcement are up to three."""

    async def are_few() -> bool:
        scripts, published = scene.transitions(), scene.calls().get("publish", 0)
        await until(lambda: scene.calls().get("publish", 0) >= published + 3, "announcements")
        return scene.transitions() - scripts <= 4 * 3

    await until(are_few, "one worker beats for all")


def announcers(scene: ConsumerScene) -> list[bytes]:
    return [scene.raw.execute("GET", key) for key in scene.raw.execute("KEYS", scene.key("upkeep:*"))]


async def test_idle_workers_share_upkeep_and_the_last_remaining_worker_takes_over(scene: ConsumerScene) -> None:
    async with fleet(scene, beat_ms=BEAT) as consumers:
        await until_one_beats_for_all(scene)
        await asyncio.gather(*(each.beats.next() for each in consumers))
        last = max(consumers, key=lambda each: each._upkeep.until)
        await asyncio.gather(*(each.stop(0) for each in consumers if each is not last))
        (lapsed,) = scene.enqueue(token=False)
        with scene.dial.connect("lost") as conn:
            conn.run(jobs.claim(scene.queue, lease_ms=1))
        ids = {lapsed, scene.schedule(1, token=False), *scene.enqueue(token=False)}
        await until(lambda: {job.id for job in scene.seen} == ids)


async def test_worker_resumes_its_own_upkeep_when_announcements_stop(scene: ConsumerScene) -> None:
    async with fleet(scene, 1, beat_ms=BEAT) as (consumer,):
        scene.raw.execute("PUBLISH", consumer._upkeep.channel, "another")
        await until(lambda: consumer._upkeep.until)
        scene.enqueue(token=False)
        await until(lambda: scene.seen)


async def test_heartbeat_is_still_sent_when_a_beat_is_skipped(scene: ConsumerScene) -> None:
    async with fleet(scene, 1, beat_ms=10 * MINUTE) as (consumer,):
        scene.raw.execute("PUBLISH", consumer._upkeep.channel, "another")
        await until(lambda: consumer._upkeep.until)
        scene.raw.execute("DEL", scene.key("workers"))
        before = scene.transitions()
        consumer._fetcher.beat_at = asyncio.get_running_loop().time()
        consumer._nudge.set()
        await until(lambda: scene.size("workers") == 1)
        assert scene.transitions() == before + 1


async def test_announcement_defers_upkeep_by_at_most_one_beat_and_least_for_its_sender(scene: ConsumerScene) -> None:
    loop = asyncio.get_running_loop()
    first, *others = (SharedUpkeep(scene.queue, (), f"worker {n}", MINUTE) for n in range(50))
    first.is_subscribed = True
    async with aconnect(scene.server.url) as conn:
        assert first.announce(conn, loop.time(), 50)
    for each in (first, *others):
        each.hear(b"worker 0")
    assert all(first.until + 5 < each.until <= loop.time() + 60 for each in others)


async def test_small_fleet_does_not_announce_upkeep(scene: ConsumerScene) -> None:
    async with fleet(scene, FEW, beat_ms=MINUTE) as consumers:
        for consumer in consumers * 2:
            await consumer.beat()
        assert announcers(scene) == []


async def test_workers_that_beat_together_publish_one_announcement(scene: ConsumerScene) -> None:
    before = scene.calls().get("publish", 0)
    async with aconnect(scene.server.url) as conn:
        for n in range(MANY):
            upkeep = SharedUpkeep(scene.queue, (), f"worker {n}", 10 * MINUTE)
            upkeep.is_subscribed = True
            assert upkeep.announce(conn, asyncio.get_running_loop().time(), MANY)
        await until(lambda: announcers(scene))
        await conn.execute("PING")
    assert scene.calls()["publish"] == before + 1


async def test_beat_that_leaves_overdue_work_is_not_announced(scene: ConsumerScene) -> None:
    scene.raw.execute("HSET", scene.key("meta"), "paused", "1")
    scene.recur("held up", MINUTE, 1)
    async with fleet(scene, beat_ms=MINUTE) as consumers:
        for consumer in consumers * 2:
            await consumer.beat()
        assert announcers(scene) == []


async def test_workers_with_and_without_pump_do_not_share_upkeep(scene: ConsumerScene) -> None:
    announced: set[bytes] = set()

    def both_kinds_have_announced() -> bool:
        announced.update(scene.raw.execute("KEYS", scene.key("upkeep:*")))  # each key expires within a beat
        return len(announced) == 2

    async with fleet(scene, beat_ms=BEAT, pump=False), fleet(scene, 1, beat_ms=BEAT):
        await until(both_kinds_have_announced)
        scene.recur("tick", MINUTE, 1)
        scene.raw.execute("DEL", scene.key("wake"))
        await until(lambda: scene.seen)


@pytest.mark.slow
async def test_workers_on_the_same_queues_share_upkeep(scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bundle, "BEAT_MS", BEAT)
    ran = asyncio.Event()
    async with EchoMQ(scene.server.url, queues=[scene.queue, "other"], default_queue=scene.queue) as mq:

        @mq.job(name="note")
        async def note() -> None:
            ran.set()

        workers = [Worker(mq) for _ in range(MANY)]
        serving = [asyncio.create_task(each.serve()) for each in workers]
        try:
            await until_one_beats_for_all(scene)
            for each in workers[1:]:
                each.stop()
            await asyncio.gather(*serving[1:])
            scene.enqueue('{"v":1,"job":"note"}', token=False)
            await ran.wait()
        finally:
            for each in workers:
                each.stop()
            await asyncio.gather(*serving)
