"""Wakes a parked consumer when the next scheduled job, schedule or resting lane is due by the server's clock.

Only one of a queue's parked consumers is *on duty* and runs this timer, so that a due time does not wake them all.

* A consumer goes on duty when it starts, gets a wake, parks after work, or finds overdue work at a beat.
* It goes off duty when another consumer was first, and hands the duty on when it reaches its concurrency limit.
* A job can ask it to yield to the others until its next beat, regardless of wakes.

The other consumers check only at their beats, so the death of the one on duty delays work by one beat, once.
"""

from __future__ import annotations

import math
from typing import Any, Final, cast

from echomq.protocol.call import Call, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import Claims, as_list, unexpected

DRIFT: Final = 0.001
"""The largest expected clock drift, in seconds per second: twice NTP's slew rate."""

PROMOTE_BATCH: Final = 100
"""How many due jobs one call makes pending."""


class DueTimer:
    """An estimate of the server's clock, the next due time, and whether this consumer runs the timer for it.

    Values named `at` are seconds on the event loop's clock.
    """

    def __init__(self) -> None:
        self.on_duty = True
        self.yields = False
        """Due times are left to other consumers until the next beat."""
        self.next_ms: int | None = None
        """The earliest due time that a claim has reported, on the server's clock."""
        self.stuck_ms: int | None = None
        """A due time that stays overdue, such as that of an unreadable record. Only beats retry it."""
        self.claimed_ms = 0
        """The server's time at the last claim."""
        self._ahead_ms = -math.inf
        self._learnt_at = 0.0
        self._retried_ms: int | None = None
        self._has_worked = self._has_offered_duty = self._has_passed_wake_on = False

    # The clock and the next due time

    def learn(self, claims: Claims, sent_at: float, received_at: float) -> None:
        """Update the clock and the next due time from a claim's reply."""
        self.set_clock(claims.now_ms, sent_at, received_at)
        self.next_ms, self.claimed_ms = claims.next_at_ms, claims.now_ms
        if self.next_ms != self.stuck_ms:
            self.stuck_ms = None

    def is_overdue(self, at: float) -> bool:
        """Return whether the next due time may have passed, whoever waits for it."""
        return self.next_ms is not None and self.next_ms <= self.server_ms(at) + 1

    def set_clock(self, now_ms: int, sent_at: float, received_at: float) -> None:
        """Update the estimate of the server's clock from a reply.

        The reply left after `now_ms`, so an estimate based on its arrival is never ahead of the server. The best
        earlier estimate is kept, less drift, as far as it agrees with this reply.
        """
        low = now_ms - received_at * 1_000
        high = now_ms + 1 - sent_at * 1_000
        kept = self._ahead_ms - DRIFT * (received_at - self._learnt_at) * 1_000
        self._ahead_ms = min(max(low, kept), high)
        self._learnt_at = received_at

    def server_ms(self, at: float) -> int:
        """Estimate the server's clock at `at`. The result is never ahead of it."""
        return int(at * 1_000 + self._ahead_ms)

    @property
    def knows_clock(self) -> bool:
        return self._ahead_ms > -math.inf

    @property
    def waiting(self) -> bool:
        """Whether there is a due time to wait for, and the server's clock is known."""
        known = self.next_ms is not None and self._ahead_ms > -math.inf
        return known and self.next_ms != self.stuck_ms and not self.yields

    def due(self, at: float) -> bool:
        return self.next_ms is not None and self.waiting and self.server_ms(at) >= self.next_ms

    def fires_at(self) -> float | None:
        """Return when the timer should fire; None if there is no due time or this consumer is not on duty."""
        if not self.on_duty or not self.waiting or self.next_ms is None:
            return None
        return (self.next_ms - self._ahead_ms) / 1_000

    # Who is on duty. The methods that return True ask for another consumer to be woken.

    def take_duty(self) -> None:
        self.on_duty = True

    def begin_beat(self, *, yields: bool) -> None:
        self.stuck_ms, self.yields = None, yields

    def end_beat(self, at: float) -> None:
        self.on_duty |= self.due(at)  # overdue at a beat, so the one on duty is gone

    def note_work(self, *, is_full: bool) -> bool:
        """Jobs were claimed. If they leave no slot free, this consumer may be too busy to be on time."""
        offers = is_full and self.on_duty and self.waiting and not self._has_offered_duty
        self._has_worked = True
        self._has_offered_duty |= offers
        return offers

    def note_parking(self) -> None:
        """The consumer parks with a free slot."""
        self.on_duty |= self._has_worked
        self._has_worked = self._has_offered_duty = False

    def begin_yielding(self) -> bool:
        """A job has asked for due times to be left to the other consumers."""
        if self.yields:
            return False
        self.yields, self._has_passed_wake_on = True, False
        return True

    def passes_wake_on(self) -> bool:
        """A wake may be meant for one that runs the timer. Only once, or two that yield would bounce it for ever."""
        passes = self.yields and not self._has_passed_wake_on
        self._has_passed_wake_on |= passes
        return passes

    def note_promotion(self, for_ms: int | None, *, moved: bool, claimed: bool) -> None:
        """A promotion for the due time `for_ms` has returned, and a claim behind it has or has not brought jobs."""
        if moved:
            self.on_duty = True
        elif self.next_ms != for_ms:
            self.on_duty = claimed  # another consumer promoted first

    def note_fires(self, *, moved: bool) -> None:
        """The schedules that were due have been fired. If none has moved twice, that due time is stuck."""
        if moved:
            self.on_duty, self.next_ms = True, None
        elif self.next_ms == self._retried_ms:
            self.stuck_ms = self.next_ms
        else:
            # The promotion may have run just before the due time and the claim just after it, so try again.
            self._retried_ms = self.next_ms


def next_due_calls(queue: str) -> list[Call[int | None]]:
    """Return calls that read the earliest due times, without claiming: of jobs, lanes' rests, and then schedules."""
    k = keys(queue)
    return [
        Call("head", (key,), (0, 0, "WITHSCORES"), _head, command="ZRANGE", subject=queue)
        for key in (k.schedule, k.resting, k.repeat, k.cron, k.plans)
    ]


def _head(reply: Reply) -> int | None:
    items = as_list(reply)
    while items and isinstance(items[0], list):
        items = items[0]  # RESP3 pairs a member with its score
    if len(items) < 2:
        return None
    try:
        score = float(cast("Any", items[1]))
    except (TypeError, ValueError):
        raise unexpected(reply, "a score") from None
    if math.isfinite(score):
        return int(score)
    return 0 if score < 0 else None  # always due, or never
