"""A job that goes wrong without its consumer: its process has died, or its function outlasts its time in a thread."""

from __future__ import annotations

import asyncio
import logging
import threading

import pytest

from echomq import mint
from echomq.protocol.replies import Claimed
from echomq.runtime import Bury, InThread, Lapsed, Retry, Router
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.handler_runner import Runner
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


@pytest.mark.parametrize("group", [None, "LAN00000000001"], ids=["flat", "lane"])
async def test_lapsed_outcome_counts_as_a_stall_and_job_dies_at_max_stalled(
    scene: ConsumerScene, group: str | None
) -> None:
    (job_id,) = scene.enqueue()
    if group is not None:
        scene.raw.execute("ZREM", scene.key("pending"), job_id)
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "group", group)
        scene.raw.execute("ZADD", scene.key(f"g:{group}:pending"), "0", job_id)
        scene.raw.execute("RPUSH", scene.key("ring"), group)
    seen: list[int] = []

    async def handler(job: Claimed) -> Lapsed:
        seen.append(job.stalled)
        return Lapsed("its process ended with exit code 9")

    async with scene.consuming(handler, beat_ms=MINUTE, lease_ms=MINUTE, max_stalled=3) as consumer:
        await until(lambda: scene.row(job_id)["state"] == "dead")
    assert consumer.tally.lapsed == 3
    assert seen == [0, 1, 2]
    row = scene.row(job_id)
    assert (row["last_error"], row["stalled"], row.get("failures", "0")) == ("stalled", "3", "0"), "as any sweep has it"
    ways = scene.raw.execute("LRANGE", scene.key(f"job:{job_id}:logs"), "0", "-1")
    assert ways == [b"lapse %d: its process ended with exit code 9" % n for n in (1, 2, 3)]
    assert scene.raw.execute("HGET", scene.key("gactive"), group or "-") in (None, b"0")


async def test_consumer_is_not_idle_until_a_lapsed_job_has_run_again(scene: ConsumerScene) -> None:
    scene.enqueue()
    ran: list[int] = []

    async def handler(job: Claimed) -> Lapsed | None:
        ran.append(job.stalled)
        return None if job.stalled else Lapsed("it died")

    async with scene.consuming(handler, beat_ms=MINUTE, lease_ms=MINUTE) as consumer:
        await until(lambda: ran)
        while not consumer.idle:
            await consumer.parked.next()
    assert ran == [0, 1]


def late_after(timeout_ms: int, function, told: list[str], only: str | None = None) -> Router:
    def late() -> Retry:
        told.append("late")
        return Retry("TimeoutError: it goes on", delay_ms=MINUTE, max_attempts=5)

    return Router(lambda job: InThread(function, timeout_ms if only in (None, job.id) else MINUTE, late))


async def test_timed_out_thread_fails_its_job_and_keeps_its_slot_until_it_returns(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    ids = scene.enqueue(count=2)
    go = threading.Event()
    began: list[int] = []

    def function() -> None:
        began.append(1)
        if len(began) == 1:
            go.wait()

    with caplog.at_level(logging.ERROR):
        async with scene.consuming(late_after(30, function, [], only=ids[0]), concurrency=1) as consumer:
            await until(lambda: began and consumer.tally.retried == 1)
            assert consumer.in_hand == 0
            await consumer.beat()
            assert len(began) == 1, "its slot is taken"
            assert scene.row(ids[0])["last_error"] == "TimeoutError: it goes on"
            go.set()
            await until(lambda: consumer.tally.completed == 1)
    assert len(began) == 2
    assert "goes on past its time" in caplog.text


async def test_thread_that_finishes_in_time_reports_no_timeout(scene: ConsumerScene) -> None:
    scene.enqueue(count=20)
    reported: list[str] = []
    async with scene.consuming(late_after(MINUTE, lambda: None, reported), concurrency=4) as consumer:
        await until(lambda: consumer.tally.completed == 20)
    assert reported == []


async def test_coroutine_returned_by_a_timed_out_thread_is_not_awaited(scene: ConsumerScene) -> None:
    scene.enqueue()
    go = threading.Event()
    awaited: list[int] = []

    async def never() -> None:
        awaited.append(1)

    def function() -> object:
        go.wait()
        return never()

    async with scene.consuming(late_after(20, function, []), concurrency=1) as consumer:
        await until(lambda: consumer.tally.retried == 1)
        go.set()
        await asyncio.to_thread(lambda: None)
        await until(lambda: not consumer.late)
    assert awaited == []


async def test_job_that_is_cancelled_before_its_task_starts_is_dead() -> None:
    loop, ended, ran = asyncio.get_running_loop(), list[ActiveJob](), list[Claimed]()

    async def handler(job: Claimed) -> None:
        ran.append(job)

    loop.set_task_factory(lambda loop, coroutine, **options: asyncio.Task(coroutine, loop=loop, **options))
    runner = Runner(handler, queue="queue", threads=1, ended=ended.append)
    try:
        runner.start(active := ActiveJob(Claimed(mint(), b"", 1, 0, 0, None)))
        active.cancel("no longer needed")
        runner.interrupt(active)
        await until(lambda: ended)
    finally:
        runner.close()
        loop.set_task_factory(None)
    assert (ran, active.outcome) == ([], Bury("no longer needed"))
