"""Wakes a parked consumer when the next scheduled job, schedule or resting lane is due by the server's clock.

Only one of a queue's parked consumers *owns* this timer (`on_duty`), so that a due time does not wake them all.

* A consumer takes ownership when it starts, gets a wake, parks after work, or finds overdue work at a beat.
* It gives up ownership when another consumer promotes first, and hands it off when it reaches its concurrency limit.
* A job can ask the consumer to leave due times to the other consumers until its next beat, regardless of wakes.

The other consumers check only at their beats, so if the timer's owner dies, work is delayed once, by one beat.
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
        """Whether this consumer leaves due times to other consumers until its next beat."""
        self.is_paused = False
        """Whether due schedules are being fired in the background, so that the due time needs no attention."""
        self.next_ms: int | None = None
        """The earliest due time that a claim has reported, on the server's clock."""
        self.stuck_ms: int | None = None
        """A due time that has passed, but whose work could not be done, for example because it can't be read.

        The timer ignores this time, so that the work is retried only at beats and not in a busy loop.
        """
        self.has_fired = False
        """Whether the last try to fire schedules advanced any, so that more of them may be due."""
        self.claimed_ms = 0
        """The server's time at the last claim."""
        self._ahead_ms = -math.inf
        self._estimated_at = 0.0
        self._retried_ms: int | None = None
        self._has_worked = self._has_offered_timer = self._has_passed_wake_on = False

    # Methods that track the server's clock and the next due time

    def learn(self, claims: Claims, sent_at: float, received_at: float) -> None:
        """Update the clock and the next due time from a claim's reply."""
        self.set_clock(claims.now_ms, sent_at, received_at)
        self.next_ms, self.claimed_ms = claims.next_at_ms, claims.now_ms
        if self.next_ms != self.stuck_ms:
            self.stuck_ms = None

    def is_overdue(self, at: float) -> bool:
        """Return whether the next due time may have passed, regardless of which consumer owns the timer."""
        return self.next_ms is not None and self.next_ms <= self.server_ms(at) + 1

    def set_clock(self, now_ms: int, sent_at: float, received_at: float) -> None:
        """Update the estimate of the server's clock from a reply.

        The server read `now_ms` before the reply arrived, so an estimate based on the arrival time is never ahead of
        the server. An earlier estimate may be more accurate. It is kept, minus the possible clock drift since then, as
        long as it doesn't contradict this reply.
        """
        low = now_ms - received_at * 1_000
        high = now_ms + 1 - sent_at * 1_000
        kept = self._ahead_ms - DRIFT * (received_at - self._estimated_at) * 1_000
        self._ahead_ms = min(max(low, kept), high)
        self._estimated_at = received_at

    def server_ms(self, at: float) -> int:
        """Estimate the server's time at the loop time `at`. The estimate is never ahead of the server's clock."""
        return int(at * 1_000 + self._ahead_ms)

    @property
    def knows_clock(self) -> bool:
        return self._ahead_ms > -math.inf

    @property
    def waiting(self) -> bool:
        """Whether there is a due time to wait for, and the server's clock is known."""
        known = self.next_ms is not None and self._ahead_ms > -math.inf
        return known and self.next_ms != self.stuck_ms and not self.yields and not self.is_paused

    def due(self, at: float) -> bool:
        return self.next_ms is not None and self.waiting and self.server_ms(at) >= self.next_ms

    def may_fire(self, at: float) -> bool:
        """Like `due`, for the reply to a promotion. Yielding that has begun since it was sent holds up no schedule."""
        return self.next_ms is not None and not self.is_paused and self.server_ms(at) >= self.next_ms

    def fires_at(self) -> float | None:
        """Return when the timer should fire, or None if there is no due time or another consumer owns the timer."""
        if not self.on_duty or not self.waiting or self.next_ms is None:
            return None
        return (self.next_ms - self._ahead_ms) / 1_000

    # Methods that pass the timer between consumers. If one returns True, the caller should wake another consumer.

    def take_duty(self) -> None:
        self.on_duty = True

    def begin_beat(self, *, yields: bool) -> None:
        self.stuck_ms, self.yields = None, yields

    def end_beat(self, at: float) -> None:
        self.on_duty |= self.due(at)  # work is overdue at a beat, so the timer's owner is gone

    def note_work(self, *, is_full: bool) -> bool:
        """Record that jobs were claimed, and return whether to offer the timer to another consumer.

        A consumer with no free slot may be too busy to promote jobs on time.
        """
        offers = is_full and self.on_duty and self.waiting and not self._has_offered_timer
        self._has_worked = True
        self._has_offered_timer |= offers
        return offers

    def note_parking(self) -> None:
        """Record that the consumer is going idle with a free slot.

        If it has claimed jobs since it was last idle, it becomes the consumer that waits for the next due time.
        """
        self.on_duty |= self._has_worked
        self._has_worked = self._has_offered_timer = False

    def begin_yielding(self) -> bool:
        """Stop waiting for due times until the next beat, so that other consumers get the jobs that become due.

        A job requests this with `yield_time`. Return False if the consumer was already yielding.
        """
        if self.yields:
            return False
        self.yields, self._has_passed_wake_on = True, False
        return True

    def passes_wake_on(self) -> bool:
        """Return whether to forward a wake to another consumer, because this consumer is ignoring due times.

        The wake may announce a new due time, which some consumer has to wait for. Only one wake is forwarded, or two
        consumers that both ignore due times would bounce it back and forth forever.
        """
        passes = self.yields and not self._has_passed_wake_on
        self._has_passed_wake_on |= passes
        return passes

    def note_promotion(self, for_ms: int | None, *, moved: bool, claimed: bool) -> None:
        """Update whether this consumer owns the timer, after it has tried to promote the jobs due at `for_ms`.

        `moved` is whether any job was promoted, and `claimed` whether the claim that followed returned jobs.
        """
        if moved:
            self.on_duty = True
            self._retried_ms = None  # a due time is not stuck while its jobs are being promoted
        elif self.next_ms != for_ms:
            self.on_duty = claimed  # another consumer promoted first

    def note_fires(self, *, moved: bool) -> None:
        """Record the result of firing the due schedules. `moved` is whether any schedule advanced to its next run.

        If none advances in two tries, the due time becomes `stuck_ms`, and is retried only at beats.
        """
        self.has_fired = moved
        if moved:
            self.on_duty, self.next_ms = True, None
        elif self.next_ms == self._retried_ms:
            self.stuck_ms = self.next_ms
        else:
            # Nothing was done for this due time, but that may be a race: the promotion may have run just before the due
            # time, and the claim just after it. So try once more before treating the time as stuck.
            self._retried_ms = self.next_ms


def next_due_calls(queue: str) -> list[Call[int | None]]:
    """Return calls that read the earliest due time of jobs, of resting lanes and of schedules, in that order."""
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
    except TypeError, ValueError:
        raise unexpected(reply, "a score") from None
    if math.isfinite(score):
        return int(score)
    return 0 if score < 0 else None  # a score of -inf is always due, and +inf is never due
