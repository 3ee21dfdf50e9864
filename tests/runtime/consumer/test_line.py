"""The rules by which busy queues get slots and turns. The line does no I/O, so these tests need no server."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from echomq.runtime.consumer.line import MAX_AHEAD, Line, Place

TURN = MAX_AHEAD // 2


class Queues:
    """A line with a busy queue for each weight."""

    def __init__(self, slots: int, *weights: int, strict: bool = False, brief: bool = False) -> None:
        self.line = Line(slots, strict=strict)
        self.limits = [slots] * len(weights)
        self.woken: list[int] = []
        self.places = [
            Place(weight, lambda n=n: self.woken.append(n), lambda n=n: self.limits[n], None, is_brief=brief)
            for n, weight in enumerate(weights)
        ]
        for place in self.places:
            self.line.join(place)
        for number in reversed(range(len(weights))) if strict else range(len(weights)):
            self.report(number, allowance=MAX_AHEAD if brief else 0, is_busy=True)

    def report(self, number: int, **changes: int) -> None:
        place = self.places[number]
        state = {name: getattr(place, name) for name in ("used", "ahead", "allowance", "is_busy")}
        self.line.update(place, **state | changes)

    def rooms(self) -> list[int]:
        return [self.line.room(place) for place in self.places]

    def turn(self, number: int) -> int | None:
        return self.line.turn(self.places[number])

    def claim_turn(self, number: int) -> bool:
        if jobs := self.turn(number):
            self.line.charge(self.places[number], jobs)
            self.report(number, ahead=self.places[number].ahead + jobs)
        return bool(jobs)

    async def wakes(self) -> list[int]:
        self.woken.clear()
        await asyncio.sleep(0)
        return self.woken


@pytest.mark.parametrize(
    ("slots", "weights", "rooms"),
    [(10, (1, 1, 1), [4, 3, 3]), (8, (3, 1), [6, 2]), (2, (1, 1, 1), [1, 1, 0]), (10, (1,), [10])],
)
async def test_free_slots_are_divided_by_weight(slots: int, weights: tuple[int, ...], rooms: list[int]) -> None:
    assert Queues(slots, *weights).rooms() == rooms


async def test_slot_that_is_left_over_goes_to_the_queue_that_was_served_least() -> None:
    queues = Queues(10, 1, 1, 1)
    for number in (0, 1):
        queues.line.charge(queues.places[number], 3)
        queues.report(number)
    assert queues.rooms() == [3, 3, 4]


async def test_shares_are_kept_for_queues_that_do_not_use_them_just_now() -> None:
    queues = Queues(10, *[1] * 9)
    queues.report(8, used=2)
    queues.report(0, used=1)
    assert queues.rooms() == [0, *[1] * 7, 0]


async def test_queue_at_its_own_limit_leaves_its_share_to_the_others() -> None:
    queues = Queues(10, 1, 1, 1)
    queues.limits[0] = 0
    queues.report(0, used=2)
    assert queues.rooms() == [0, 4, 4]


async def test_queue_does_not_retake_its_slot_while_another_that_was_served_less_has_none() -> None:
    queues = Queues(10, 1, 1, 1)
    queues.line.charge(queues.places[1], 3)
    queues.report(0, used=7)
    queues.report(1, used=2, ahead=5, allowance=5)
    assert queues.rooms() == [0, 0, 1]


async def test_idle_queue_learns_what_it_would_get_without_entering_the_line() -> None:
    queues = Queues(10, 1, 1)
    queues.report(1, is_busy=False)
    assert (queues.rooms(), len(queues.line.busy)) == ([10, 5], 1)


async def test_queue_builds_up_no_priority_while_it_is_idle() -> None:
    queues = Queues(1, 1, 1, 1)
    queues.report(2, is_busy=False)
    for number in (0, 1):
        queues.line.charge(queues.places[number], 100)
    queues.report(2, is_busy=True)
    assert queues.rooms() == [1, 0, 0]


async def test_strict_order_serves_the_first_queue_that_can_use_a_slot() -> None:
    queues = Queues(10, 1, 1, 1, strict=True)
    queues.line.charge(queues.places[0], 100)
    queues.report(0, used=8)
    assert queues.rooms() == [2, 0, 0]
    queues.limits[0] = 0
    queues.report(0)
    assert queues.rooms() == [0, 2, 0]


async def test_freed_slot_wakes_only_the_queue_that_gets_it() -> None:
    queues = Queues(2, 1, 1, 1)
    queues.report(0, used=2, is_busy=False)
    assert await queues.wakes() == []
    queues.report(0, used=1)
    assert await queues.wakes() == [1]


async def test_two_turns_fit_and_the_next_queue_is_woken_when_one_has_run() -> None:
    queues = Queues(10, 1, 1, 1, 1, brief=True)
    assert [queues.claim_turn(number) for number in range(4)] == [True, True, False, False]
    for number, used in enumerate((3, 3, 2, 2)):
        queues.report(number, used=used)
    queues.report(0, ahead=1)
    assert (queues.line.ahead, await queues.wakes()) == (TURN + 1, [])
    queues.report(0, ahead=0)
    assert (await queues.wakes(), queues.turn(0), queues.turn(2)) == ([2], None, TURN)


async def test_queue_that_is_alone_claims_its_whole_allowance_within_the_workers_maximum() -> None:
    queues = Queues(10, 1, 1, brief=True)
    queues.report(1, is_busy=False, ahead=8)
    assert queues.turn(0) == MAX_AHEAD - 8
    queues.report(0, allowance=20, ahead=5)
    assert queues.turn(0) == 15


async def test_turns_shrink_with_the_workers_allowance_but_slower_queues_keep_theirs() -> None:
    queues = Queues(10, 1, 1, brief=True)
    queues.places[1].is_brief = False
    queues.report(0, allowance=20)
    queues.report(1, allowance=30)
    assert (queues.turn(0), queues.turn(1)) == (10, 30)
    queues.report(1, ahead=11)
    assert (queues.turn(1), queues.turn(0)) == (19, None)


async def test_turns_follow_the_weights_whichever_queue_asks_first() -> None:
    queues, turns = Queues(10, 3, 1, brief=True), Counter[int]()
    assert queues.claim_turn(0)
    queues.report(0, ahead=0)
    for _ in range(400):
        number = next(number for number in (1, 0) if queues.claim_turn(number))
        turns[number] += 1
        queues.report(number, ahead=0)
        await queues.wakes()
    assert turns[0] == pytest.approx(300, abs=2)


async def test_queue_that_has_had_no_turns_is_owed_only_a_few() -> None:
    queues, order = Queues(10, 1, 1, 1, brief=True), []
    queues.report(2, allowance=0)
    for step in range(110):
        if step == 100:
            queues.report(2, allowance=MAX_AHEAD)
        order.append(next(number for number in (2, 1, 0) if queues.claim_turn(number)))
        queues.report(order[-1], ahead=0)
    assert 2 < order[100:].count(2) <= 6


async def test_queue_that_stops_claiming_ahead_does_not_hold_up_the_next_turn() -> None:
    queues = Queues(10, 1, 1, brief=True)
    for number in (0, 1, 0):
        assert queues.claim_turn(number)
        queues.report(number, ahead=0)
    assert queues.turn(0) is None
    queues.report(1, allowance=0)
    assert queues.turn(0) == TURN


@pytest.mark.parametrize("is_brief", [True, False])
async def test_only_a_queue_of_brief_jobs_keeps_its_rank_between_two_turns(is_brief: bool) -> None:
    queues = Queues(10, 3, 1, brief=is_brief)
    for number in (0, 1):
        queues.report(number, allowance=MAX_AHEAD)
        assert queues.claim_turn(number)
        queues.report(number, ahead=0)
    assert queues.turn(1) == (None if is_brief else TURN)


async def test_with_more_queues_than_slots_a_queue_keeps_its_slot_for_one_turn() -> None:
    queues = Queues(2, 1, 1, 1, 1, brief=True)
    assert queues.turn(3) is None
    assert queues.claim_turn(0)
    assert (queues.rooms(), queues.turn(0)) == ([1, 1, 0, 0], None)
    queues.report(0, ahead=0)
    assert queues.rooms() == [0, 1, 1, 0]


async def test_turn_of_short_jobs_moves_a_queue_back_by_less_than_as_many_slow_jobs() -> None:
    queues = Queues(1, 1, 1, brief=True)
    queues.report(1, allowance=0)
    queues.line.charge(queues.places[0], TURN)
    queues.line.charge(queues.places[1], 3)
    queues.report(1)
    assert queues.rooms() == [0, 1]
    queues.line.charge(queues.places[1], 2)
    queues.report(1)
    assert queues.rooms() == [1, 0]


async def test_jobs_that_are_not_brief_count_the_same_whether_or_not_they_are_claimed_ahead() -> None:
    queues = Queues(1, 1, 1)
    queues.report(0, allowance=20)
    queues.line.charge(queues.places[0], 3)
    queues.line.charge(queues.places[1], 2)
    queues.report(1)
    assert queues.rooms() == [0, 1]
