"""What one queue reports to the worker's line."""

from __future__ import annotations

from echomq.protocol.backoff import Fixed
from echomq.runtime.consumer.settlement import Settler
from echomq.runtime.consumer.shared_concurrency import BatchSlots, Budget, SharedConcurrency
from echomq.runtime.consumer.slots import Slots
from echomq.runtime.timed_out_threads import TimedOutThreads


def joined(budget: Budget | None, concurrency: int = 10) -> Slots:
    settler = Settler("queue", retry_delay=Fixed(1), max_attempts=1, active=set())
    slots = Slots(concurrency, budget, 1, set(), settler, lambda: None)
    slots.join()
    return slots


async def test_batch_queue_has_several_claims_in_flight_beside_a_busy_queue_and_takes_none_of_its_slots() -> None:
    worker = SharedConcurrency(10)
    busy, batches = joined(worker), joined(BatchSlots(worker, TimedOutThreads(4), 1), 50)
    for _ in range(3):
        batches.ask(1)
    assert (batches.claimable(), busy.claimable()) == (47, 10)


async def test_claim_ahead_books_no_slot_while_more_are_in_use_than_the_queue_now_has() -> None:
    slots = joined(None)
    slots.ask(10)
    slots.resize(4)
    slots.allow_ahead(20, is_brief=False)
    slots.ask(slots.claimable())
    assert (slots.used, slots.ahead) == (10, 14)


async def test_batch_queue_claims_nothing_while_too_many_timed_out_calls_are_still_running() -> None:
    timed_out = TimedOutThreads(4)
    batches, claimable = joined(BatchSlots(SharedConcurrency(10), timed_out, 1), 50), list[int]()
    for count in (3, 4):
        timed_out.count = count
        claimable.append(batches.claimable())
    assert claimable == [50, 0]
