"""Decides when a consumer talks to the server and how many jobs it claims, and processes the replies.

One round trip settles the finished jobs and claims their replacements. While it is under way, a second one can leave
with the jobs finished since, so that the server and the handlers work at the same time.

On a cluster, a queue whose primary does not answer is *silent*. It leaves its share of the slots to the other queues,
and claims again only after an answer. If a late claim brings jobs that no longer fit, they are handed back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final, cast

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.protocol.discovery import clock
from echomq.protocol.errors import DisconnectedError, UnexpectedReplyError
from echomq.protocol.replies import Claimed, Claims, Idle
from echomq.protocol.verbs import jobs
from echomq.protocol.verbs.jobs import join_complete_and_claim
from echomq.protocol.verbs.lapses import Recovery
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.pool_slots import whole
from echomq.runtime.consumer.reserved_slots import LongJobs
from echomq.runtime.consumer.settlement import Settlements, Settler
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency
from echomq.runtime.consumer.silence_watch import SilenceWatch
from echomq.runtime.error_text import one_line
from echomq.runtime.events.observers import LimitHit, Telemetry
from echomq.runtime.maintenance.due_timer import DueTimer, next_due_calls
from echomq.runtime.maintenance.lapse_sweep import LapseSweep
from echomq.runtime.periodic_loop import error_line, log
from echomq.runtime.wakes.wake_source import WakeSource
from echomq.wire import AsyncConnector
from echomq.wire.connector_options import DEFAULT
from echomq.wire.outage import is_outage
from echomq.wire.replication import REMEMBER_IDS_MS

PIPELINE_FROM: Final = 16
"""From this concurrency on, jobs are split between two overlapping round trips."""

MAX_JOBS_PER_TRIP: Final = 500
"""The most jobs that one round trip claims or settles."""

MAX_SCRIPTED_PER_TRIP: Final = 150
MAX_IN_LANES_PER_TRIP: Final = 50
"""Jobs cost the server more without the native module, and more again in lanes. No call should take over 5 ms."""

_LAPSE_S: Final = 0.005


class Fetcher:
    """Builds and processes a consumer's round trips. Times are seconds on the event loop's clock."""

    def __init__(
        self,
        queue: str,
        settler: Settler,
        active: set[ActiveJob],
        source: WakeSource,
        sweep: LapseSweep,
        timer: DueTimer,
        *,
        concurrency: int,
        lease_ms: int,
        batch: int,
        watch: Telemetry,
        budget: SharedConcurrency | None,
        late: Collection[ActiveJob],
        wake: Callable[[], None],
        fires_schedules: bool,
    ) -> None:
        self._queue = queue
        self._settler = settler
        self._active = active
        self.late = late
        self._telemetry = watch
        self._shared = budget
        reserved = None if budget is None else whole(budget).reserved
        self.long_jobs = None if reserved is None else LongJobs(reserved, active)
        self.wake = wake
        """Called when shared concurrency may have become available."""
        self._concurrency = concurrency
        self._lease_ms = lease_ms
        self._source = source
        self._sweep = sweep
        self.promote_by = 0.0
        """Until when the promotion that is due waits for a slot; 0 if it does not."""
        self._promote = jobs.promote(queue, batch)
        self._next_due_calls = next_due_calls(queue)[: None if fires_schedules else 2]
        self._fires_schedules = fires_schedules
        self._is_hidden = False
        """An overdue schedule that is left to others may hide the due times of jobs and lanes in a claim's reply."""
        self._clock = clock(queue)
        self._claims: dict[int, Call[Claims]] = {}
        self._jobs_per_trip = (
            concurrency if concurrency < PIPELINE_FROM else min((concurrency + 1) // 2, MAX_JOBS_PER_TRIP)
        )
        self.worth_a_round_trip = (1, (self._jobs_per_trip + 1) // 2)
        """How many finished jobs justify a round trip, and how many a second, overlapping one."""
        self._resizes = self._jobs_per_trip > MAX_IN_LANES_PER_TRIP
        self._in_lanes = True
        self._asked = 0
        self._retried_due_ms: int | None = None
        self.timer = timer
        timer.yields = source.runs_timer
        self.beat_at = source.first_beat_at
        self.may_find_jobs = True
        """The last claim was filled, or a wake has arrived since."""
        self.wakes = 0
        self.due_time_unknown = False
        """The next due time has changed and must be read again."""
        self.worked = False
        """A job was claimed since the consumer last parked."""
        self.suspended = False
        """The consumer is backing off or shutting down, so it does not claim."""
        self.lapsing = False
        """This consumer has ended or reprieved a lease, and no sweep has counted that yet."""
        self.last: Claims | None = None
        self.under_way: list[RoundTrip] = []
        self._silence_watch: SilenceWatch | None = None
        self._is_silent = False
        self.surplus = 0
        """How many of the jobs just claimed must be handed back, because their primary had been silent."""

    def on_wake(self) -> None:
        self.wakes += 1
        self.may_find_jobs = True
        if self._shared is not None:
            self._shared.changed(self)

    def suspend(self, suspended: bool) -> None:
        """Stop or resume claiming."""
        self.suspended = suspended
        if self._shared is not None:
            self._shared.changed(self)

    def free(self) -> int:
        """Return how many jobs can be claimed. A finished job can be replaced in the round trip that settles it."""
        room = self._concurrency - self.used
        if self._shared is None:
            return room
        return 0 if self._is_silent else min(room, self._shared.room(self))

    @property
    def used(self) -> int:
        """The concurrency in use by running jobs, timed-out functions and claims under way."""
        settler = self._settler
        asked = 0 if self._is_silent else self._asked
        return len(self._active) - len(settler.waiting) - settler.settling + asked + len(self.late)

    @property
    def wants(self) -> bool:
        """Whether the consumer would claim if the shared limit allowed it."""
        return self.may_find_jobs and not self.suspended and not self._is_silent and self.used < self._concurrency

    @property
    def needs_wake(self) -> bool:
        """Whether the consumer is below its own limit and knows of nothing to claim."""
        return not self.may_find_jobs and self.used < self._concurrency

    @property
    def claiming(self) -> bool:
        """A claim is under way."""
        return self._asked > 0

    def ready(self, now: float) -> bool:
        """Return whether a round trip is needed now."""
        waiting = len(self._settler.waiting)
        if self.under_way:
            if (
                len(self.under_way) > 1
                or waiting < self.worth_a_round_trip[1]
                or self._jobs_per_trip == self._concurrency
            ):
                return False
            return now < self.beat_at  # a beat waits for the round trip under way
        if waiting or self.due_time_unknown or now >= self.beat_at:
            return True
        if self.timer.due(now):
            return self.free() > 0 or (self.timer.on_duty and not self._waits_for_slot(now))
        return self.may_find_jobs and self.free() > 0

    def should_merge(self, now: float) -> bool:
        """Return whether the finished jobs should wait for those just claimed. Never, if round trips overlap."""
        return self._jobs_per_trip == self._concurrency and self._source.should_merge(now)

    def _waits_for_slot(self, now: float) -> bool:
        """Get in line instead of promoting at once, which halves the work when many queues are due together."""
        if not self.promote_by and (wait_s := self._source.slot_wait_s) and self._shared and self._shared.claiming:
            self.promote_by = now + wait_s
            self.on_wake()
        return now < self.promote_by

    def send(
        self, conn: AsyncConnector, now: float, *, shutting_down: bool = False, timeout_s: float | None = None
    ) -> RoundTrip:
        """Submit the settlements, a sweep and a promotion if they are due, and a claim for the free capacity."""
        timer = self.timer
        alone = not self.under_way and not shutting_down
        beat = alone and now >= self.beat_at
        if beat:
            timer.stuck_ms = None
            timer.yields = self._source.runs_timer
            if self._shared is not None and self.used < self._concurrency:
                self.may_find_jobs = True  # get in line even if the shared limit is reached
        # One promotion at a time: its answer says whether another is needed.
        due = not shutting_down and timer.due(now) and all(each.promotes_ms is None for each in self.under_way)
        if self.long_jobs is not None:
            self.long_jobs.review(self._settler.waiting)
        if self._resizes:
            self._resize_trips(conn)
        free = 0 if shutting_down else min(self.free(), self._jobs_per_trip)
        needs_due_time = beat or due or (alone and self.due_time_unknown)
        if replicated := conn.replicas:
            self._settler.keep_results(REMEMBER_IDS_MS)
            # While completions are unconfirmed, the replicas may be away: take on nothing new.
            free = 0 if any(active.unanswered for active in self._settler.waiting) else free
        batch, calls = self._settler.take(self._jobs_per_trip)
        trip = RoundTrip(batch, now, self.wakes, timeout_s)
        trip.beat = beat
        if beat:
            calls.append(self._sweep.call())
        if due:
            trip.promotes_ms, self.promote_by = timer.next_ms, 0.0
            calls.append(self._promote)
        if free > 0 and (self.may_find_jobs or needs_due_time):
            # Claimed jobs must arrive even if the replicas do not confirm the completions.
            self._add_claim(trip, calls, free, alone=not (needs_due_time or replicated))
        elif needs_due_time:
            trip.reads_due_time = True
            calls += (self._clock, *self._next_due_calls)
        trip.add(conn, calls)
        if needs_due_time:
            self.due_time_unknown = False
        self.under_way.append(trip)
        if self._shared is not None:
            self._shared.changed(self)
            self._watch_for_silence(conn)
        return trip

    def _watch_for_silence(self, conn: AsyncConnector) -> None:
        if conn.is_cluster:
            self._silence_watch = self._silence_watch or SilenceWatch(self.under_way, self._give_up_slots)
            self._silence_watch.watch()

    def _give_up_slots(self) -> None:
        self._is_silent = True
        if self.long_jobs is not None:
            for trip in self.under_way:
                self.long_jobs.claim_returned(trip.long_slots)
                trip.long_slots = 0
        if self._shared is not None:
            self._shared.changed(self)

    def on_silence(self) -> None:
        """The primary has not answered another call. If in line, find out now, and not with a slot in hand."""
        if self.wants:
            self.due_time_unknown = True
            self.wake()

    def _resize_trips(self, conn: AsyncConnector) -> None:
        """Fit the size of round trips to the server, and to the kind of jobs last claimed."""
        if self.last is not None and self.last.jobs:
            # While any lane has work, one of two jobs in a row is from a lane.
            self._in_lanes = any(job.group for job in self.last.jobs[:2])
        flat = MAX_JOBS_PER_TRIP if conn.wire == 6 else MAX_SCRIPTED_PER_TRIP
        self._jobs_per_trip = min((self._concurrency + 1) // 2, MAX_IN_LANES_PER_TRIP if self._in_lanes else flat)
        self.worth_a_round_trip = (1, (self._jobs_per_trip + 1) // 2)

    def _add_claim(self, trip: RoundTrip, calls: list[Call[Any]], free: int, *, alone: bool) -> None:
        """Add a claim for `free` jobs. If `alone`, join it to the completions; else put it after the other calls."""
        trip.asked = free
        self._asked += free
        if self._shared is not None:
            self._shared.asked(self, free)
            trip.long_slots = 0 if self.long_jobs is None else self.long_jobs.ask(free)
        if (claim := self._claims.get(free)) is None:
            claim = self._claims[free] = jobs.claim_many(self._queue, free, lease_ms=self._lease_ms)
        # A joined claim's reply is put last, so no call may follow it.
        trip.joined = alone and bool(trip.batch.done) and self._fires_schedules
        if trip.joined:
            calls[0] = join_complete_and_claim(calls[0], claim)
        else:
            calls.append(claim)
        if self._is_hidden:
            calls += self._next_due_calls

    def receive(self, trip: RoundTrip, now: float, take: Callable[[tuple[Claimed, ...], float], None]) -> bool:
        """Process all replies, pass the claim's jobs and age to `take`, then raise the first error, if any.

        Return True if something is due that promoting did not move: a schedule, or an entry that nobody can process.
        """
        is_away = False
        try:
            return self._process_replies(trip, now, take)
        except EchoMQError as error:
            is_away = is_outage(error)
            raise
        finally:
            if self._silence_watch is not None:
                self._silence_watch.last_took_s = now - trip.sent_at
                self._is_silent = is_away or (self._is_silent and bool(self.under_way))
            if self._shared is not None:
                self._shared.changed(self)

    def lapsed(self, now: float) -> None:
        """Sweep soon, to count the lapse of a lease that was just ended."""
        self.lapsing = True
        self.beat_at = min(self.beat_at, now + _LAPSE_S)

    def _process_replies(self, trip: RoundTrip, now: float, take: Callable[[tuple[Claimed, ...], float], None]) -> bool:
        self.under_way.remove(trip)
        self._asked -= trip.asked
        timer = self.timer
        answers = iter(trip.answers())
        failure = self._settler.answered(trip.batch, answers)
        rest = list(answers)
        for answer in rest:
            if failure is None and isinstance(answer, EchoMQError):
                failure = answer
        left = iter(rest)
        swept = next(left) if trip.beat else None
        promoted = next(left) if trip.promotes_ms is not None else None
        if trip.asked:
            claims = next(left)
            if self._shared is not None:
                self._claim_returned(self._shared, trip, claims)
            if isinstance(claims, Claims):
                timer.learn(claims, trip.sent_at, now)
                self.last = claims
                self.may_find_jobs = claims.idle is None or self.wakes != trip.wakes
                if self._telemetry.observers and claims.idle is not None and claims.idle in (Idle.CEILING, Idle.RATE):
                    self._telemetry.emit(LimitHit(self._queue, claims.idle))
                if claims.jobs:
                    self.worked = True
                    take(claims.jobs, now - trip.sent_at)
        elif trip.reads_due_time and failure is None:
            timer.set_clock(cast("int", next(left)), trip.sent_at, now)
            timer.next_ms = min((head for head in left if head is not None), default=None)
        if failure is not None:
            self.may_find_jobs = self.due_time_unknown = True
            raise failure
        if trip.asked and not self._fires_schedules:
            self._pass_over_schedules(list(left), now)
        if isinstance(swept, Recovery):
            self.beat_at = min(now + self._source.beat_s, self._sweep.answered(swept, trip.sent_at, now))
            self.lapsing = self._sweep.reprieve_ends is not None
            timer.on_duty |= timer.due(now)  # overdue at a beat, so the one on duty is gone
        return isinstance(promoted, int) and self._is_still_due(trip, promoted, now)

    def _pass_over_schedules(self, heads: list[int | None], now: float) -> None:
        """If something is overdue, wait for the next job or lane instead. The next claim reads them, if none has."""
        self._is_hidden = self.timer.is_overdue(now)
        if self._is_hidden and heads:
            self.timer.next_ms = min((head for head in heads if head is not None), default=None)

    def _claim_returned(self, shared: SharedConcurrency, trip: RoundTrip, claims: object) -> None:
        claimed = len(claims.jobs) if isinstance(claims, Claims) else 0
        shared.claim_returned(self, trip.asked, claimed)
        if self.long_jobs is not None:
            self.long_jobs.claim_returned(trip.long_slots)
        self.surplus = max(claimed - shared.room(self), 0) if self._is_silent else 0

    def _is_still_due(self, trip: RoundTrip, promoted: int, now: float) -> bool:
        timer = self.timer
        if promoted:
            timer.on_duty = True
            self.may_find_jobs |= not trip.asked
        elif timer.next_ms != trip.promotes_ms:
            # Another consumer promoted first, though this one may still have claimed the jobs.
            timer.on_duty = bool(trip.asked and self.last is not None and self.last.jobs)
        else:
            return timer.due(now)
        return False

    def schedules_fired(self, moved: int) -> None:
        """Update the timer after an attempt to fire schedules, of which `moved` advanced."""
        timer = self.timer
        if moved:
            self.due_time_unknown = timer.on_duty = True
            timer.next_ms = None
        elif timer.next_ms == self._retried_due_ms:
            timer.stuck_ms = timer.next_ms
        else:
            # The promotion may have run just before the due time and the claim just after it, so try again.
            self._retried_due_ms = timer.next_ms


class RoundTrip:
    """Calls sent together, in no guaranteed order.

    The futures belong to the connector, so they survive when all of the loop's tasks are cancelled.
    """

    __slots__ = (
        "_answers",
        "_timeout_s",
        "asked",
        "batch",
        "beat",
        "is_back",
        "joined",
        "long_slots",
        "promotes_ms",
        "reads_due_time",
        "sent_at",
        "wakes",
    )

    def __init__(self, batch: Settlements, sent_at: float, wakes: int, timeout_s: float | None = None) -> None:
        self.batch = batch
        self.sent_at = sent_at
        self.wakes = wakes
        """How many wakes had arrived when it was sent."""
        self.beat = False
        """It carries a beat's sweep."""
        self.promotes_ms: int | None = None
        """The due time for which it carries a promotion."""
        self.asked = 0
        """How many jobs it claims."""
        self.long_slots = 0
        """How many slots for long jobs are set aside for them."""
        self.joined = False
        """The first call both completes and claims. `answers` puts its two replies first and last."""
        self.reads_due_time = False
        """It reads the next due time instead of claiming."""
        self.is_back = False
        """All replies have arrived."""
        self._answers: list[asyncio.Future[Any] | EchoMQError] = []
        self._timeout_s = timeout_s

    def add(self, conn: AsyncConnector, calls: list[Call[Any]]) -> None:
        """Submit calls, to be sent by the connector's next `flush`."""
        limit = DEFAULT if self._timeout_s is None else self._timeout_s
        for call in calls:
            try:
                self._answers.append(conn.submit(call, timeout=limit, ordered=False, scheduled=False))
            except EchoMQError as error:
                self._answers.append(error)
            except Exception as error:  # noqa: BLE001  (the other calls are still sent)
                log.error("%s %s cannot be sent: %s", call.verb, one_line(call.subject), error_line(error))
                self._answers.append(UnexpectedReplyError(f"{call.verb} cannot be sent: {one_line(error)}", reply=""))

    def when_back(self, back: Callable[[], object]) -> None:
        """Call `back` once the outstanding replies have arrived, but never before this method returns."""
        # Replies arrive in order unless a script had to be loaded, so search from the end.
        for answer in reversed(self._answers):
            if isinstance(answer, asyncio.Future) and not answer.done():
                answer.add_done_callback(partial(self._on_reply, back))
                return
        self.is_back = True

    def _on_reply(self, back: Callable[[], object], _: object) -> None:
        self.when_back(back)
        if self.is_back:
            back()

    def answers(self) -> list[Any]:
        """Return each call's reply or `EchoMQError`."""
        answers = [_value(answer) for answer in self._answers]
        if self.joined:
            both = answers[0]
            answers[0], claims = (both, both) if isinstance(both, EchoMQError) else both
            answers.append(claims)
        return answers


def _value(answer: asyncio.Future[Any] | EchoMQError) -> Any:
    if isinstance(answer, EchoMQError):
        return answer
    if answer.cancelled():
        return DisconnectedError("the call was given up", sent=True)
    error = answer.exception()
    if error is None:
        return answer.result()
    if not isinstance(error, EchoMQError):
        log.error("an answer cannot be read: %s", error_line(error))
        return DisconnectedError(f"the answer cannot be read: {one_line(error)}", sent=True)
    return error
