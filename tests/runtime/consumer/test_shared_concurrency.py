"""Consumers of one process share their slots: no more jobs at once than there are, and nobody starves."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.replies import Claimed
from echomq.runtime import Consumer, SharedConcurrency
from support.consumer_scene import ConsumerScene, Lockstep, until
from support.servers import Server

MINUTE = 60_000


@pytest.fixture
def scenes(server: Server, queue: str):
    made = [ConsumerScene(server, f"{queue}-{number}") for number in range(5)]
    yield made
    for each in made:
        each.raw.close()


class Tracker:
    """Counts who runs, over all queues."""

    def __init__(self) -> None:
        self.running: Counter[int] = Counter()
        self.most = 0
        self.order: list[int] = []
        self.go = asyncio.Event()

    def handler(self, number: int):
        async def handler(job: Claimed) -> None:
            self.order.append(number)
            self.running[number] += 1
            self.most = max(self.most, self.running.total())
            try:
                await self.go.wait()
                await asyncio.sleep(0.001)
            finally:
                self.running[number] -= 1

        return handler


class SteppedTracker(Lockstep):
    def handler(self, number: int):
        async def handler(job: Claimed) -> None:
            await self.job(number)

        return handler


async def serve(
    stack: AsyncExitStack,
    scenes: list[ConsumerScene],
    tracker: Tracker | SteppedTracker,
    budget: SharedConcurrency,
    first: int = 0,
    weights: tuple[int, ...] = (1,) * 5,
) -> list[Consumer]:
    return [
        await stack.enter_async_context(
            each.consuming(
                *(tracker.handler(number),),
                concurrency=budget.slots,
                beat_ms=MINUTE,
                budget=budget,
                weight=weights[number - first],
            )
        )
        for number, each in enumerate(scenes, first)
    ]


@pytest.mark.table
@pytest.mark.parametrize("slots", [1, 4, 20])
async def test_consumers_finish_all_jobs_without_exceeding_the_shared_slots(
    scenes: list[ConsumerScene], slots: int
) -> None:
    for each in scenes:
        each.enqueue(count=30)
    tracker = Tracker()
    tracker.go.set()
    async with AsyncExitStack() as stack:
        consumers = await serve(stack, scenes, tracker, SharedConcurrency(slots))
        await until(lambda: sum(each.tally.completed for each in consumers) == 150)
    assert 1 <= tracker.most <= slots


async def test_single_busy_queue_can_use_all_slots(scenes: list[ConsumerScene]) -> None:
    scenes[0].enqueue(count=8)
    tracker = Tracker()
    async with AsyncExitStack() as stack:
        await serve(stack, scenes, tracker, SharedConcurrency(8))
        await until(lambda: tracker.running[0] == 8)
        tracker.go.set()


@pytest.mark.table
@pytest.mark.parametrize(("slots", "late"), [(6, 1), (1, 4), (3, 2)])
async def test_long_backlog_does_not_starve_other_queues(scenes: list[ConsumerScene], slots: int, late: int) -> None:
    scenes[0].enqueue(count=200)
    tracker = Tracker()
    async with AsyncExitStack() as stack:
        consumers = await serve(stack, scenes[: late + 1], tracker, SharedConcurrency(slots))
        await until(lambda: tracker.running[0] == slots)
        for each in scenes[1 : late + 1]:
            each.enqueue(count=3)
        await until(lambda: all(each._slots.wants for each in consumers[1:]), "the late ones are in line")
        tracker.go.set()
        await until(lambda: [each.tally.completed for each in consumers] == [200] + [3] * late)
    assert tracker.order[-50:] == [0] * 50, "the late ones waited for the backlog"
    assert tracker.most == slots


async def test_a_consumer_that_stops_gives_its_slots_back(scenes: list[ConsumerScene]) -> None:
    budget = SharedConcurrency(1)
    tracker = Tracker()
    scenes[0].enqueue()
    scenes[1].enqueue()
    async with AsyncExitStack() as stack:
        async with AsyncExitStack() as first:
            await serve(first, scenes[:1], tracker, budget)
            await until(lambda: tracker.running[0] == 1)
            await serve(stack, scenes[1:2], tracker, budget, 1)
            assert tracker.running[1] == 0
        await until(lambda: tracker.running[1] == 1)
        tracker.go.set()


async def test_queue_whose_claims_fail_holds_no_slot(scenes: list[ConsumerScene]) -> None:
    tracker = Tracker()
    scenes[0].raw.execute("SET", scenes[0].key("pending"), "no set, so every claim fails")
    scenes[1].enqueue(count=4)
    try:
        async with AsyncExitStack() as stack:
            broken, _ = await serve(stack, scenes[:2], tracker, SharedConcurrency(4))
            await broken.degraded.reach(1)
            await until(lambda: tracker.running[1] == 4)
            tracker.go.set()
    finally:
        scenes[0].raw.execute("DEL", scenes[0].key("pending"))


def test_shared_concurrency_rejects_zero_slots() -> None:
    with pytest.raises(InvalidInputError):
        SharedConcurrency(0)


async def test_consumer_started_without_a_free_slot_still_listens_for_wakes(scenes: list[ConsumerScene]) -> None:
    scenes[0].enqueue(count=300)
    tracker = Tracker()
    budget = SharedConcurrency(1)
    async with AsyncExitStack() as stack:
        (busy,) = await serve(stack, scenes[:1], tracker, budget)
        (late,) = await serve(stack, scenes[1:2], tracker, budget, 1)
        tracker.go.set()
        await until(lambda: late._slots.needs_wake)
        assert late._fetcher.last_claims is not None
        scenes[1].enqueue()
        await until(lambda: late.tally.completed == 1)
        assert busy.tally.completed < 300, "it waited for the backlog"


async def test_queue_without_a_free_slot_still_fires_its_schedules(scenes: list[ConsumerScene]) -> None:
    busy, clock = scenes[:2]
    busy.enqueue(count=1)
    tracker, budget = Tracker(), SharedConcurrency(1)
    async with AsyncExitStack() as stack:
        await serve(stack, [busy], tracker, budget)
        await until(lambda: tracker.running.total() == 1)  # the one slot is taken, and stays so
        await stack.enter_async_context(clock.consuming(tracker.handler(1), concurrency=1, beat_ms=50, budget=budget))
        now_ms = clock.raw.execute("TIME")
        first = int(now_ms[0]) * 1_000
        clock.raw.execute("HSET", clock.key("repeat:tick"), "every_ms", "100", "template", "p")
        clock.raw.execute("ZADD", clock.key("repeat"), first, "tick")
        await until(lambda: clock.size("pending") >= 3, "three occurrences")
        clock.raw.execute("DEL", clock.key("repeat"), clock.key("repeat:tick"))
        tracker.go.set()
        await until(lambda: clock.size("pending") == 0 and clock.size("active") == 0)


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2, 3, 10])
async def test_queues_are_served_in_proportion_to_their_weights(scenes: list[ConsumerScene], slots: int) -> None:
    for each in scenes[:2]:
        each.enqueue(count=400)
    tracker = SteppedTracker()
    async with AsyncExitStack() as stack:
        await serve(stack, scenes[:2], tracker, SharedConcurrency(slots), weights=(3, 1))
        await tracker.run(240, slots)
    heavy = tracker.order[40:240].count(0)
    assert 146 <= heavy <= 154, f"{heavy} of 200 for a weight of 3 in 4"


@pytest.mark.table
@pytest.mark.parametrize("slots", [1, 4])
async def test_strict_order_drains_each_queue_before_the_next(scenes: list[ConsumerScene], slots: int) -> None:
    for each in scenes[:3]:
        each.enqueue(count=40)
    tracker = SteppedTracker()
    async with AsyncExitStack() as stack:
        consumers = await serve(stack, scenes[:3], tracker, SharedConcurrency(slots, strict=True))
        await tracker.run(100, slots)
        await until(lambda: sum(each.tally.completed for each in consumers) == 120)
    assert tracker.order == sorted(tracker.order)


@pytest.mark.parametrize("most", [1, 7, 60])
async def test_total_job_limit_caps_claims_across_all_queues(scenes: list[ConsumerScene], most: int) -> None:
    for each in scenes[:3]:
        each.enqueue(count=30)
    tracker = Tracker()
    tracker.go.set()
    budget = SharedConcurrency(20, most=most)
    async with AsyncExitStack() as stack:
        consumers = await serve(stack, scenes[:3], tracker, budget)
        await budget.spent.reach(1)
        await until(lambda: sum(each.tally.completed for each in consumers) == most)
        await asyncio.gather(*(each.beat() for each in consumers))
    assert len(tracker.order) == most
    assert sum(each.size("pending") for each in scenes[:3]) == 90 - most
