"""An idle consumer sends one short check at each beat, and a full beat only if the check finds a reason."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from echomq.protocol.many_queues import check_idle_queue
from echomq.protocol.verbs import admin, jobs, workers
from echomq.runtime import ConnectionFactory, Consumer
from support.consumer_scene import ConsumerScene, until
from support.deployments.managed import NO_ADMIN
from support.servers import Server, wait_until

HOUR = 3_600_000

pytestmark = pytest.mark.usefixtures("no_timed_commands")


@asynccontextmanager
async def idle_consumer(scene: ConsumerScene, **options: Any) -> AsyncGenerator[Consumer]:
    """Start a consumer that beats only when the test makes it."""
    async with scene.consuming(beat_ms=HOUR, **options) as consumer:
        await until(lambda: consumer.idle and scene.size("workers") == 1)
        await consumer._chores.join()
        yield consumer


async def next_beat(consumer: Consumer) -> None:
    """Make the next beat due now, without forcing it to be a full one, and wait for it."""
    consumer._fetcher.beat_at = asyncio.get_running_loop().time()
    consumer._nudge.set()
    await consumer.beats.next()
    await consumer._chores.join()


async def beats_in_full(consumer: Consumer) -> bool:
    """Run the next beat, and return whether it included a claim."""
    last_claims = consumer._fetcher.last_claims
    await next_beat(consumer)
    return consumer._fetcher.last_claims is not last_claims


@pytest.mark.parametrize("is_paused", [False, True])
async def test_beat_on_an_empty_queue_is_one_call_with_two_commands(scene: ConsumerScene, is_paused: bool) -> None:
    if is_paused:
        scene.raw.execute("HSET", scene.key("meta"), "paused", "1")
    async with idle_consumer(scene) as consumer:
        await next_beat(consumer)  # loads the script
        before = scene.calls()
        for _ in range(10):
            await next_beat(consumer)
        spent = {name: count - before.get(name, 0) for name, count in scene.calls().items()}
    spent["evalsha"] -= spent.get("pexpire", 0)  # a timer renews the lease on the process's id node
    unrelated = {"info", "blpop", "ping", "get", "pexpire"}
    spent = {name: count for name, count in spent.items() if count and name not in unrelated}
    assert spent == {"evalsha": 10, "exists": 10, "zscore": 10}


async def test_check_finds_jobs_that_no_wake_announced(scene: ConsumerScene) -> None:
    async with idle_consumer(scene) as consumer:
        for add_job in (lambda: scene.enqueue(token=False)[0], lambda: scene.schedule(1, token=False)):
            job_id = add_job()
            await next_beat(consumer)
            await until(lambda job_id=job_id: scene.seen and scene.seen[-1].id == job_id and consumer.idle)


async def test_expired_lease_is_recovered_within_the_beat_that_finds_it(scene: ConsumerScene) -> None:
    async with idle_consumer(scene) as consumer:
        (job_id,) = scene.enqueue(token=False)
        with scene.dial.connect("lost") as conn:
            conn.run(jobs.claim(scene.queue, lease_ms=HOUR))
        assert not await beats_in_full(consumer)
        scene.raw.execute("ZADD", scene.key("active"), 1, job_id)
        await next_beat(consumer)
        await until(lambda: [job.id for job in scene.seen] == [job_id])


async def test_due_time_that_no_wake_announced_is_known_after_the_next_beat(scene: ConsumerScene) -> None:
    async with idle_consumer(scene) as consumer:
        for hours in (20, 10):
            due_ms = scene.raw.now_ms() + hours * HOUR
            scene.schedule(due_ms, token=False)
            await next_beat(consumer)
            assert consumer.next_run_ms == due_ms


async def test_beats_are_full_shortly_before_a_due_time(scene: ConsumerScene) -> None:
    scene.schedule(scene.raw.now_ms() + HOUR, token=False)
    async with idle_consumer(scene) as consumer:
        assert await beats_in_full(consumer)


async def test_beat_is_not_preceded_by_a_check_while_a_limit_holds_jobs_back(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene.enqueue(count=2, token=False)
    with scene.dial.connect("other") as conn:
        conn.run(admin.set_ceiling(scene.queue, 1))
        conn.run(jobs.claim(scene.queue, lease_ms=HOUR))
    async with idle_consumer(scene) as consumer:
        monkeypatch.delattr("echomq.runtime.consumer.consumer.check_idle_queue")
        assert await beats_in_full(consumer)
        assert consumer.degraded.count == 0


async def test_forced_beat_is_not_ended_by_a_check_in_flight(scene: ConsumerScene) -> None:
    async with idle_consumer(scene) as consumer:
        last_claims, beats = consumer._fetcher.last_claims, consumer.beats.count
        consumer._send_check(asyncio.get_running_loop().time())
        await consumer.beat()
        assert consumer.beats.count == beats + 1
        assert consumer._fetcher.last_claims is not last_claims


async def test_consumer_beats_in_full_if_its_user_may_not_run_the_check(start_server: Callable[..., Server]) -> None:
    server = start_server(tcp=True)
    with ConsumerScene(server, "q") as scene:
        scene.raw.execute("ACL", "SETUSER", "ada", *NO_ADMIN)
        scene.dial = ConnectionFactory(f"redis://ada:pw@127.0.0.1:{server.port}")
        async with idle_consumer(scene) as consumer:
            assert not await beats_in_full(consumer)
            scene.raw.execute("ACL", "SETUSER", "ada", "-zscore")
            assert await beats_in_full(consumer)


def test_check_asks_for_a_beat_if_the_consumer_is_out_of_date(scene: ConsumerScene) -> None:
    due_ms = scene.raw.now_ms() + 10 * HOUR
    scene.recur("later", HOUR, due_ms + 1)
    scene.schedule(due_ms)
    with scene.dial.connect("checks") as conn:

        def needs_beat(worker: str = "w", next_ms: int | None = due_ms, clock_error_ms: int = 0) -> bool:
            now_ms = scene.raw.now_ms() + clock_error_ms
            return conn.run(check_idle_queue(scene.queue, worker, next_ms=next_ms, now_ms=now_ms))

        conn.run(workers.beat(scene.queue, "w", "{}"))
        wait_until(lambda: not needs_beat())  # a stall between reading the clock and the check looks like an error
        assert needs_beat(worker="unregistered")
        assert needs_beat(next_ms=None)
        assert needs_beat(next_ms=due_ms + 1)
        assert needs_beat(clock_error_ms=HOUR)
        assert needs_beat(clock_error_ms=-HOUR)
