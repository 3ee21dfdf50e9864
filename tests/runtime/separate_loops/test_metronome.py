"""A pool of consumers in one process: one of them listens, nobody misses a wake, the longest idle goes first."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from echomq.events import events
from echomq.identity.errors import InvalidInputError
from echomq.protocol.errors import OverloadedError
from echomq.protocol.replies import Admission, Claimed
from echomq.protocol.verbs import admin, jobs, repeat
from echomq.runtime import Consumer, Metronome, current_token, identity
from echomq.runtime.events.observers import Added, Completed, Dead, Stalled, Step, Telemetry
from echomq.wire import aconnect
from echomq.wire.resp import raw
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


@asynccontextmanager
async def pool(
    scene: ConsumerScene, size: int, handler=None, *, beat_ms: int = MINUTE, **options
) -> AsyncIterator[list[Consumer]]:
    async with Metronome(scene.dial, scene.queue, beat_ms=beat_ms) as metronome, AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(scene.consuming(handler, metronome=metronome, **options))
            for _ in range(size)
        ]


async def all_idle(consumers: list[Consumer]) -> None:
    await until(lambda: all(each.idle and each.parked.count for each in consumers))


def blocked(scene: ConsumerScene) -> int:
    return sum("cmd=blpop" in line for line in scene.raw.execute("CLIENT", "LIST").decode().splitlines())


def pushes(scene: ConsumerScene) -> int:
    stats = scene.raw.execute("INFO", "commandstats").decode()
    return int(found[1]) if (found := re.search(r"cmdstat_lpush:calls=(\d+)", stats)) else 0


async def test_pool_runs_every_job_once_with_one_blocking_connection(scene: ConsumerScene) -> None:
    async with pool(scene, 5) as consumers:
        await all_idle(consumers)
        await until(lambda: blocked(scene) == 1)
        ids = scene.enqueue(count=100)
        await until(lambda: sum(each.tally.completed for each in consumers) == 100)
        assert sorted(job.id for job in scene.seen) == ids
        await all_idle(consumers)
        await until(lambda: blocked(scene) == 1)


async def test_longest_idle_consumer_is_woken_first(scene: ConsumerScene) -> None:
    async with pool(scene, 3) as consumers:
        await all_idle(consumers)
        for number in range(1, 7):
            # One wake, one claim that finds something, one more that finds nothing.
            scene.enqueue()
            await until(lambda number=number: sum(each.tally.completed for each in consumers) == number)
            await all_idle(consumers)
        assert [each.tally.completed for each in consumers] == [2, 2, 2]


async def test_spurious_wake_reaches_only_one_idle_consumer(scene: ConsumerScene) -> None:
    async with pool(scene, 6) as consumers:
        await all_idle(consumers)
        parked = [each.parked.count for each in consumers]
        tokens = pushes(scene)
        scene.raw.execute("LPUSH", scene.key("wake"), "1")
        await until(lambda: [each.parked.count for each in consumers] != parked)
        await all_idle(consumers)
        assert sum(each.parked.count for each in consumers) - sum(parked) == 1, (
            "nothing was found: nobody else is woken"
        )
        for each in consumers:
            await (await each.conn()).execute("PING")  # whatever it has sent before has run
        assert pushes(scene) == tokens + 1, "a token is not handed on: it would wake another one"


async def test_pool_wakes_as_many_consumers_as_there_are_jobs(scene: ConsumerScene) -> None:
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    async with pool(scene, 4, handler) as consumers:
        await all_idle(consumers)
        scene.enqueue(count=4)
        await until(lambda: len(scene.seen) == 4)
        go.set()
        await until(lambda: sum(each.tally.completed for each in consumers) == 4)


async def test_no_wake_is_lost_while_a_consumer_registers(scene: ConsumerScene) -> None:
    async with Metronome(scene.dial, scene.queue, beat_ms=MINUTE) as metronome:
        for number in range(1, 11):
            scene.enqueue()
            async with scene.consuming(metronome=metronome) as consumer:
                await until(lambda consumer=consumer: consumer.tally.completed == 1)
            assert len(scene.seen) == number


@pytest.mark.repeated
async def test_wake_is_not_lost_when_its_claim_raises_overloaded_error(scene: ConsumerScene) -> None:
    """After a wake that found a job, the pool has the next one waiting, and reports it while the consumer parks."""

    def overload(step: Step) -> None:
        if isinstance(step, Completed) and len(scene.seen) == 1:
            scene.enqueue(token=False)
            with suppress(OverloadedError):
                while True:
                    consumer.submit(raw("PING"))

    async with (
        Metronome(scene.dial, scene.queue, beat_ms=MINUTE) as metronome,
        scene.consuming(metronome=metronome, watch=Telemetry(overload), beat_ms=10) as consumer,
    ):
        await all_idle([consumer])
        scene.enqueue()
        await until(lambda: consumer.tally.completed == 2)
        assert consumer.degraded.count, "the claim was refused, and made again"


async def test_stopped_consumer_leaves_the_pool_and_passes_on_its_wake(scene: ConsumerScene) -> None:
    async with (
        Metronome(scene.dial, scene.queue, beat_ms=MINUTE) as metronome,
        scene.consuming(metronome=metronome) as other,
    ):
        async with scene.consuming(metronome=metronome) as gone:
            await all_idle([other, gone])
            member = gone._source
            # As if it had been woken and had died before its claim.
            metronome._idle.remove(member)
            metronome._woken = member
            scene.enqueue(token=False)
        await until(lambda: other.tally.completed == 1)
        assert len(metronome._members) == 1


async def test_metronome_promotes_due_jobs_and_recovers_stalled_jobs(scene: ConsumerScene) -> None:
    async with pool(scene, 3) as consumers:
        await all_idle(consumers)
        soon = scene.schedule(scene.raw.now_ms() + 100)
        await until(lambda: sum(each.tally.completed for each in consumers) == 1)
        assert [job.id for job in scene.seen] == [soon]
    (lapsed,) = scene.enqueue(token=False)
    scene.raw.execute("ZREM", scene.key("pending"), lapsed)
    scene.raw.execute("HSET", scene.key(f"job:{lapsed}"), "state", "active", "attempts", "1")
    scene.raw.execute("ZADD", scene.key("active"), "1", lapsed)
    async with pool(scene, 3) as consumers:
        await until(lambda: sum(each.tally.completed for each in consumers) == 1)


async def test_job_scheduled_without_a_wake_runs_once_a_claim_returns_its_due_time(scene: ConsumerScene) -> None:
    async with pool(scene, 1) as (first,):
        await all_idle([first])
        scene.schedule(scene.raw.now_ms() + 200, token=False)
        async with scene.consuming(
            metronome=first._source._pool
        ) as second:  # its first claim finds nothing but the due time
            await until(lambda: first.tally.completed + second.tally.completed == 1)


async def test_pool_resumes_when_a_rate_limit_window_ends(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url) as conn:
        await conn.run(admin.set_rate(scene.queue, 2, period_ms=50))
    async with pool(scene, 2) as consumers:
        await all_idle(consumers)
        scene.enqueue(count=9)
        await until(lambda: sum(each.tally.completed for each in consumers) == 9)


@pytest.mark.usefixtures("no_timed_commands")
async def test_idle_beat_cost_does_not_grow_with_pool_size(scene: ConsumerScene) -> None:
    async def cost(size: int) -> int:
        async with pool(scene, size, beat_ms=MINUTE) as consumers:
            await all_idle(consumers)
            metronome = consumers[0]._source._pool
            await metronome.beats.reach(1)
            await metronome._chores.join()  # each consumer that joins causes a heartbeat
            before = scene.transitions()
            await metronome.beat()
            return scene.transitions() - before

    assert await cost(1) == await cost(10)


async def test_cancel_request_reaches_a_job_running_in_a_pool(scene: ConsumerScene) -> None:
    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await until(current_token().check)
        current_token().raise_if_cancelled()

    (job_id,) = scene.enqueue()
    async with pool(scene, 2, handler) as consumers, aconnect(scene.server.url) as conn:
        await until(lambda: scene.seen)
        await conn.run(admin.cancel_job(scene.queue, job_id))
        await until(lambda: sum(each.tally.buried for each in consumers) == 1)


def test_consumer_rejects_a_metronome_of_another_queue(scene: ConsumerScene) -> None:
    async def main() -> None:
        metronome = Metronome(scene.dial, "other")
        with pytest.raises(InvalidInputError, match="Metronome belongs to queue"):
            Consumer(scene.dial, scene.queue, scene.note, metronome=metronome)

    asyncio.run(main())


def messages(scene: ConsumerScene) -> list[int]:
    """The slots of each worker in the registry."""
    infos = scene.raw.execute("HVALS", scene.key("workers:info"))
    return [json.loads(info)["concurrency"] for info in infos]


async def test_pool_heartbeat_reports_total_concurrency(scene: ConsumerScene) -> None:
    who = identity((scene.queue,))
    async with Metronome(scene.dial, scene.queue, beat_ms=MINUTE, who=who) as metronome, AsyncExitStack() as stack:
        for size in (3, 4):
            await stack.enter_async_context(
                scene.consuming(metronome=metronome, concurrency=size, beat_ms=MINUTE, who=who)
            )
        await until(lambda: messages(scene) == [7])
        await stack.aclose()
        await until(lambda: messages(scene) == [0])
    assert messages(scene) == []


async def test_metronome_reports_stalled_jobs_and_schedule_runs(scene: ConsumerScene) -> None:
    steps: list[Step] = []
    watch = Telemetry(steps.append)
    metronome = Metronome(scene.dial, scene.queue, beat_ms=MINUTE, max_stalled=1, watch=watch, events=True)
    async with aconnect(scene.server.url) as conn, events(conn, scene.queue) as received:
        now_ms = scene.raw.now_ms()
        await conn.run(repeat.register(scene.queue, "r", every_ms=MINUTE, template=b"t", first_run_ms=now_ms))
        (lapsed,) = scene.enqueue()
        await conn.run(jobs.claim(scene.queue))
        scene.raw.execute("ZADD", scene.key("active"), "1", lapsed)
        await metronome.beat()
        (occurrence,) = scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)
        reported = [await received.get() for _ in range(3)]
    await metronome.stop()
    assert steps == [
        Stalled(scene.queue, lapsed, dead=True),
        Dead(scene.queue, lapsed, "stalled"),
        Added(scene.queue, occurrence.decode(), Admission.ADMITTED),
    ]
    assert [event and (event.event, event.job) for event in reported] == [
        ("stalled", lapsed),
        ("dead", lapsed),
        ("enqueued", occurrence.decode()),
    ]


async def test_overdue_schedule_in_a_paused_queue_suspends_the_timer(scene: ConsumerScene) -> None:
    scene.recur("n", MINUTE, 1)
    scene.raw.execute("HSET", scene.key("meta"), "paused", 1)
    async with Metronome(scene.dial, scene.queue, beat_ms=MINUTE) as metronome:
        await until(lambda: metronome._timer.stuck_ms == 1, "the timer to rest")
    assert scene.size("pending") == 0
