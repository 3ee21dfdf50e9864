"""Queues that need job processes share those, and leave the worker's other slots to the other queues."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial

import pytest

from echomq.protocol.replies import Claimed
from echomq.runtime import Bury, Consumer, SharedConcurrency
from echomq.runtime.consumer.handler_runner import InThread, Router
from echomq.runtime.consumer.line import Line
from echomq.runtime.consumer.shared_concurrency import Budget, PoolSlots
from support.consumer_scene import ConsumerScene, Lockstep, until
from support.servers import Server

SLOTS = 6


@pytest.fixture
def scenes(server: Server, queue: str) -> Iterator[list[ConsumerScene]]:
    made = [ConsumerScene(server, f"{queue}-{number}") for number in range(3)]
    yield made
    for each in made:
        each.raw.close()


async def serve(
    stack: AsyncExitStack, scene: ConsumerScene, handler: object, budget: Budget, weight: int = 1
) -> Consumer:
    consuming = scene.consuming(handler, concurrency=SLOTS, beat_ms=60_000, budget=budget, weight=weight)
    return await stack.enter_async_context(consuming)


@pytest.mark.parametrize("strict", [False, True])
async def test_queues_using_the_process_pool_share_its_slots_and_other_queues_get_the_rest(
    scenes: list[ConsumerScene], strict: bool
) -> None:
    worker = SharedConcurrency(SLOTS, strict=strict)
    pool, go = PoolSlots(worker, Line(2, strict=strict)), asyncio.Event()
    running, most = Counter[Budget](), Counter[str]()

    async def handler(budget: Budget, _: Claimed) -> None:
        running[budget] += 1
        most["pool"], most["all"] = max(most["pool"], running[pool]), max(most["all"], running.total())
        await go.wait()
        await asyncio.sleep(0)
        running[budget] -= 1

    async with AsyncExitStack() as stack:
        consumers = []
        for scene, budget in zip(scenes, (pool, pool, worker), strict=True):
            scene.enqueue(count=30)
            consumers.append(await serve(stack, scene, partial(handler, budget), budget))
            await until(lambda: running[pool] == 2)
        await until(lambda: running[worker] == SLOTS - 2)
        go.set()
        await until(lambda: sum(each.tally.completed for each in consumers) == 90)
    assert most == {"pool": 2, "all": SLOTS}


@pytest.mark.table
@pytest.mark.parametrize(("processes", "strict", "share"), [(1, False, 30), (4, False, 30), (2, True, 40)])
async def test_weights_and_a_strict_order_divide_the_pool(
    scenes: list[ConsumerScene], processes: int, strict: bool, share: int
) -> None:
    pool, steps = PoolSlots(SharedConcurrency(SLOTS, strict=strict), Line(processes, strict=strict)), Lockstep()

    async def handler(weight: int, _: Claimed) -> None:
        await steps.job(weight)

    async with AsyncExitStack() as stack:
        for scene, weight in zip(scenes, (3, 1), strict=False):
            scene.enqueue(count=60)
            await serve(stack, scene, partial(handler, weight), pool, weight)
        await steps.run(50, processes)
        assert abs(steps.order[8:48].count(3) - share) <= 2


async def test_a_timed_out_thread_holds_a_slot_of_the_worker_but_no_process(scenes: list[ConsumerScene]) -> None:
    freed = threading.Event()
    router = Router(lambda _: InThread(freed.wait, 1, lambda: Bury("late")))
    scenes[0].enqueue(count=SLOTS + 1)
    async with AsyncExitStack() as stack:
        consumer = await serve(stack, scenes[0], router, PoolSlots(SharedConcurrency(SLOTS), Line(1, strict=False)))
        stack.callback(freed.set)
        await until(lambda: consumer.internal_is_stuck)
        assert consumer.late == consumer.tally.claimed == SLOTS


async def test_backlog_that_waits_for_processes_is_no_reason_for_more_slots(scenes: list[ConsumerScene]) -> None:
    worker, go, consumers = SharedConcurrency(SLOTS), asyncio.Event(), list[Consumer]()

    async def handler(_: Claimed) -> None:
        await go.wait()

    async with AsyncExitStack() as stack:
        for scene, budget in zip(scenes, (PoolSlots(worker, Line(2, strict=False)), worker), strict=False):
            scene.enqueue(count=30)
            consumers.append(await serve(stack, scene, handler, budget))
            await until(lambda: consumers[-1].in_hand)
        seen = [each.internal_has_backlog for each in consumers]
        go.set()
    assert seen == [False, True]
