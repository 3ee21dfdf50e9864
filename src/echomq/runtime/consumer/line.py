"""The line in which a worker's busy queues get slots, and turns to claim ahead.

* Each busy queue may use its weight's share of the slots, rounded down. The slots left over go to the queues that have
  been served least. In strict order, the first busy queue may use them all.
* A queue of brief jobs claims a whole *turn* of them in one call, and waits until that fits within `MAX_AHEAD`. Its
  share of the slots is kept for it meanwhile, so the jobs of other queues can't take it and then hang.

Idle queues are not in the line, and cost nothing.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from itertools import count
from operator import attrgetter
from typing import Final

from echomq.runtime.consumer.pace import Pace
from echomq.runtime.consumer.reserved_slots import LongJobs

MAX_AHEAD: Final = 128
"""The maximum number of jobs claimed ahead, across all the queues of a worker."""

_BRIEF_COST: Final = 1 / 16
"""What a job in a turn of brief jobs adds to `Place.served`. Any other job adds 1."""


@dataclass(slots=True, eq=False)
class Place:
    """What a `Line` knows about one queue."""

    weight: int
    wake: Callable[[], None]
    """Called when the queue has slots or a turn to use."""
    limit: Callable[[], int]
    """Returns how many more slots the queue could use if it were alone."""
    long_jobs: LongJobs | None
    used: int = 0
    ahead: int = 0
    """How many jobs the queue has claimed, or is claiming, without a slot."""
    allowance: int = 0
    """How many jobs it would like to have ahead."""
    is_brief: bool = False
    """Whether its jobs are so short that the allowance is that of the whole worker, to be shared in turns."""
    is_busy: bool = False
    served: float = 0.0
    """The work that it has claimed, divided by its weight. The lowest value is first in line."""
    claimed_ahead: float = 0.0
    """The jobs of its turns, divided by its weight. The lowest value has the next turn."""


_BY_SERVED: Final = attrgetter("served")
_BY_CLAIMED_AHEAD: Final = attrgetter("claimed_ahead")


class Line:
    """Divides `slots` slots, and the jobs that may be claimed ahead, among the queues that have a place in it."""

    def __init__(self, slots: int, *, strict: bool) -> None:
        self.slots = slots
        self.is_strict = strict
        self.pace = Pace()
        self._ranks = count()
        self.busy: list[Place] = []
        """The queues that have jobs to claim or to start, in the order in which they are served."""
        self._with_jobs_ahead: dict[Place, None] = {}
        self._waiting_for_turn: dict[Place, None] = {}
        self._weights = self._used = self.ahead = 0
        self._most_claimed_ahead = 0.0
        self._rooms: dict[Place, int] | None = None
        """The free slots that each queue may use, if nothing has changed since they were divided."""
        self._will_wake = False

    def join(self, place: Place) -> None:
        """Add a queue. In strict order, it comes after those that have joined before."""
        if self.is_strict:
            place.served = next(self._ranks)

    def update(self, place: Place, used: int, ahead: int, allowance: int, is_busy: bool) -> None:
        """Record a queue's state. Other queues that can use what it has given up are woken."""
        self._used += used - place.used
        self.ahead += ahead - place.ahead
        if ahead:
            self._with_jobs_ahead[place] = None
        elif place.ahead:
            del self._with_jobs_ahead[place]
        place.used, place.ahead, place.allowance, self._rooms = used, ahead, allowance, None
        if is_busy != place.is_busy:
            self._set_busy(place, is_busy)
        if not (is_busy and allowance):
            self._waiting_for_turn.pop(place, None)
        if len(self.busy) > is_busy and (self._used < self.slots or self._waiting_for_turn):
            self._wake_soon()

    def charge(self, place: Place, jobs: int) -> None:
        """Move a queue back in line, because it has asked for `jobs` jobs."""
        if self.is_strict or len(self.busy) <= place.is_busy:
            return
        place.served += jobs * (_BRIEF_COST if place.is_brief and place.allowance else 1) / place.weight
        if place.is_busy:
            self.busy.remove(place)
            insort(self.busy, place, key=_BY_SERVED)
        self._waiting_for_turn.pop(place, None)
        if place.allowance:
            if self._keeps_its_rank(place):
                self._waiting_for_turn[place] = None
            # A queue that has needed few jobs must not be owed so many turns that the others starve.
            place.claimed_ahead = max(place.claimed_ahead, self._most_claimed_ahead - MAX_AHEAD) + jobs / place.weight
            self._most_claimed_ahead = max(self._most_claimed_ahead, place.claimed_ahead)

    def _set_busy(self, place: Place, is_busy: bool) -> None:
        place.is_busy = is_busy
        self._weights += place.weight if is_busy else -place.weight
        if not is_busy:
            self.busy.remove(place)
            return
        if self.busy and not self.is_strict:
            place.served = max(place.served, self.busy[0].served)  # a queue builds up no priority while it is idle
        insort(self.busy, place, key=_BY_SERVED)

    def _wake_soon(self) -> None:
        if not self._will_wake:
            self._will_wake = True
            asyncio.get_running_loop().call_soon(self.wake, context=Context())

    def wake(self) -> None:
        """Wake the queues that can use a turn or a slot now, unless that has been done since the last change."""
        if not self._will_wake:
            return
        self._will_wake, waiting = False, self._waiting_for_turn
        for place in sorted(waiting, key=_BY_CLAIMED_AHEAD):
            if self._next_turn(place) is None:
                break
            if self._keeps_its_rank(place):
                place.wake()
                break
            waiting.pop(place, None)
            place.wake()
        if self._used < self.slots:
            for place in [place for place in self._divided() if place.ahead or place not in waiting]:
                place.wake()

    # Methods that give out turns

    def turn(self, place: Place) -> int | None:
        """Return how many more jobs the queue may claim ahead, or None if it must wait until it is woken."""
        waiting = self._waiting_for_turn
        if not (place.allowance and place.is_busy):
            return -place.ahead
        if len(self.busy) == 1:
            return min(place.allowance - place.ahead, MAX_AHEAD - self.ahead)
        if not self._has_whole_slot(place) and (place.ahead or not self.room(place)):
            return None  # such a queue has a slot for one turn, and then leaves it to the next
        jobs = self._next_turn(place)
        if jobs is None or any(other.claimed_ahead < place.claimed_ahead for other in waiting):
            waiting[place] = jobs = None
        return jobs

    def _next_turn(self, place: Place) -> int | None:
        """Return the size of the queue's next turn, or None if that doesn't fit yet.

        A turn of brief jobs is half of the worker's allowance, so that one is claimed while the other runs.
        """
        most = place.allowance if place.is_brief else MAX_AHEAD
        jobs = min(place.allowance - place.ahead, (most + 1) // 2)
        return jobs if self.ahead + jobs <= most else None

    def _keeps_its_rank(self, place: Place) -> bool:
        """Return whether the queue's turn waits for it, if it can't claim just now. Otherwise weights would be lost."""
        return place.is_brief and self._has_whole_slot(place)

    def _has_whole_slot(self, place: Place) -> bool:
        return self.slots * place.weight >= self._weights

    # Methods that give out slots

    def room(self, place: Place) -> int:
        """Return how many more slots the queue may use now."""
        if (spare := self.slots - self._used) <= 0:
            return 0
        if len(self.busy) <= place.is_busy:
            return max(min(spare, place.limit()), 0)
        if place.is_busy:
            return min(spare, place.limit()) if self._is_only_one_short(place, spare) else self._divided().get(place, 0)
        self._set_busy(place, True)  # find out what it would get
        rooms = self._divide()
        self._set_busy(place, False)
        return rooms.get(place, 0)

    def _is_only_one_short(self, place: Place, spare: int) -> bool:
        """Return whether the free slots are all within this queue's share, and every other queue has its own.

        That is so whenever a job ends under a steady backlog, and is much cheaper to find out than a division.
        """
        slots, weights = self.slots, self._weights
        if self.is_strict or len(self.busy) > slots or place.used + spare > slots * place.weight // weights:
            return False
        return [other for other in self.busy if other.used < slots * other.weight // weights] == [place]

    def _divided(self) -> dict[Place, int]:
        if self._rooms is None:
            self._rooms = self._divide()
        return self._rooms

    def _divide(self) -> dict[Place, int]:
        """Divide the free slots, of which there must be some."""
        spare = self.slots - self._used
        limits, weights = self._next_in_line()
        if self.is_strict:
            return {place: min(spare, limit) for place, limit in limits.items()}
        slots = spare + sum([place.used for place in limits])
        return _rooms(spare, {place: slots * place.weight // weights for place in limits}, limits)

    def _next_in_line(self) -> tuple[dict[Place, int], int]:
        """Return the queues that may be served now, with their limits, and the total weight of those that compete.

        A queue that has a slot only for its turn goes first. The search ends when there is a queue for each slot,
        since thousands may be busy.
        """
        in_turn = [place for place in self._with_jobs_ahead if place.is_busy and not self._has_whole_slot(place)]
        limits = {place: place.limit() for place in in_turn}
        weights, enough = self._weights, 1 if self.is_strict else self.slots + len(limits)
        for place in self.busy:
            if (limit := place.limit()) > 0 or place in limits:
                limits[place] = limit
                if len(limits) == enough:
                    break
            else:
                weights -= place.weight
        return limits, weights


def _rooms(spare: int, shares: dict[Place, int], limits: dict[Place, int]) -> dict[Place, int]:
    """Give out `spare` slots: first up to each queue's share, then one more to each."""
    rooms: dict[Place, int] = {}
    long = 0
    for extra in (0, 1):
        for place, share in shares.items():
            given = rooms.get(place, 0)
            if (more := min(share + extra - place.used, limits[place], given + spare) - given) <= 0:
                continue
            if place.long_jobs is not None and (limit := place.long_jobs.limit(long - given)) is not None:
                if (more := min(more, limit - given)) <= 0:
                    continue
                long += more
            rooms[place] = given + more
            if not (spare := spare - more):
                return rooms
    return rooms
