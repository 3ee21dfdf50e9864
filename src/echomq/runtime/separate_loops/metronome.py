"""`Metronome`: one wake listener, timer and sweep for a pool of consumers on the same queue and event loop.

Whatever the pool's size, the server sees one blocked connection, and one sweep and promotion per beat. A wake goes to
the consumer that has been idle longest. If it finds a job, the next consumer is woken, and so on, so a wake costs at
most one claim per idle consumer.
"""

from __future__ import annotations

import asyncio
from collections import deque

from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.discovery import clock
from echomq.protocol.replies import Claims
from echomq.protocol.validation import integer
from echomq.protocol.verbs.jobs import LEASE_MS
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.events.observers import Telemetry, hub
from echomq.runtime.events.publisher import published
from echomq.runtime.heartbeat import Heartbeat, WorkerIdentity, identity
from echomq.runtime.lease_keeper import LeaseKeeper
from echomq.runtime.maintenance.chores import Chore, Chores
from echomq.runtime.maintenance.due_timer import PROMOTE_BATCH, DueTimer, next_due_calls
from echomq.runtime.maintenance.lapse_sweep import LapseSweep
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.runtime.periodic_loop import BEAT_MS, Loop
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.runtime.separate_loops.pump import advance
from echomq.runtime.wakes.listener import WAKES_AT_STOP, WakeListener, pass_wake_on
from echomq.runtime.wakes.wake_source import NEVER_S, Sleeper, WakeSource
from echomq.wire import AsyncConnector


class PoolMember(WakeSource):
    """The wake source of a consumer in a metronome's pool. It has a connection for round trips, but none to wait on."""

    first_beat_at = NEVER_S
    runs_timer = True
    sleeper: Sleeper

    def __init__(self, pool: Metronome, dial: ConnectionFactory, queue: str) -> None:
        if pool.queue != queue:
            raise InvalidInputError(f"this Metronome belongs to queue {pool.queue!r}, not to {queue!r}")
        super().__init__(queue)
        self._pool = pool
        self._connections = dial
        self.keeper = pool.keeper
        self.found_nothing = False
        """Whether the consumer's last wake led to an empty claim."""

    async def open(self, sleeper: Sleeper) -> AsyncConnector:
        self._conn = await self._connections.aconnect(f"{self._queue}:consumer", lease_node=True)
        self.sleeper = sleeper
        self._pool.join(self)
        return self._conn

    def listen_once(self) -> None:
        self._pool.idle(self)

    def answered(self, found: bool, next_ms: int | None) -> None:
        self._pool.answered(self, found=found, next_ms=next_ms)

    def pass_wake_on(self) -> None:
        """Do nothing: the pool offers a wake to one member after another."""

    async def stop(self) -> None:
        self._pool.leave(self)


class Metronome(Loop):
    """Listens, sweeps and runs the timer for consumers created with `Consumer(..., metronome=metronome)`.

    Start the metronome before its consumers and stop it after them. Consumers may start and stop in between. `watch`
    receives the events for stalled jobs and for the runs of schedules. With `events` these are also published on the
    queue's channel (protocol §10).

    Like a `Pump`, it applies the queue's limits on dead jobs without waiting for their `on_dead` callbacks.
    """

    def __init__(
        self,
        dial: ConnectionFactory,
        queue: str,
        *,
        beat_ms: int = BEAT_MS,
        max_stalled: int = 3,
        batch: int = PROMOTE_BATCH,
        who: WorkerIdentity | None = None,
        watch: Telemetry = hub,
        events: bool = False,
    ) -> None:
        super().__init__(dial, queue, "metronome", beat_ms=beat_ms)
        self.queue = queue
        self._batch = integer("batch", batch, least=1)
        self._members: list[PoolMember] = []
        self._idle: deque[PoolMember] = deque()
        self._woken: PoolMember | None = None
        self._pending = False
        watch = published(watch, self.submit) if events else watch
        self._schedules = ScheduleRunner(queue, watch=watch)
        self._next_due_calls = next_due_calls(queue)
        self._timer = DueTimer()
        self._tried_ms = 0
        self._hint_ms: int | None = None
        self._beat_at = 0.0
        who = who or identity((queue,))
        parent_deaths = ParentDeaths(queue, watch)
        self._chores = Chores(
            parent_deaths,
            beat_ms=beat_ms,
            heartbeat=Heartbeat(queue, who, self._active, self._concurrency, self._longest_lease_ms),
            schedules=self._schedules,
            timer=self._timer,
            on_moved=self._nudge.set,
        )
        self._sweep = LapseSweep(
            parent_deaths, max_stalled=max_stalled, worker=who.name, then=self._chores.plan_after_sweep
        )
        self._listener: WakeListener | None = None
        self.keeper = LeaseKeeper(dial)
        """The lease keeper of the pool."""

    async def start(self) -> None:
        """Start the wake listener, the lease keeper and the loop."""
        if self._listener is None:
            self._listener = WakeListener(
                self._connections, self.queue, self._on_wake, beat_ms=self._beat_ms, on_event=self._on_event
            )
            await self._listener.open()
            await self.keeper.start()
        await super().start()

    async def stop(self) -> None:
        """Stop after the current beat."""
        if self._listener is not None and await self._listener.close():
            self._pass_wake_on(WAKES_AT_STOP)
        await self.keeper.stop()
        await super().stop()

    async def _finish(self) -> None:
        if self._connector is not None:
            await self._chores.sign_off(self._connector)
        await super()._finish()

    async def beat(self) -> None:
        """Recover stalled jobs, promote due jobs, fire schedules and read the next due time."""
        conn = await self.conn()
        loop = asyncio.get_running_loop()
        if loop.time() >= self._beat_at:
            await self._sweep.run(conn)
            self._chores.beat(loop.time())
            self._chores.start(conn, loop.time())
            self._beat_at = loop.time() + self._beat_ms / 1_000
        before_ms = self._timer.next_ms
        fired_ms, moved = await advance(conn, self.queue, self._batch, self._schedules)
        sent_at = loop.time()
        now_ms, *found = await conn.run_many([clock(self.queue), *self._next_due_calls])
        failure = next((reply for reply in (now_ms, *found) if isinstance(reply, EchoMQError)), None)
        if failure is not None:
            raise failure
        next_ms = min((reply for reply in found if isinstance(reply, int)), default=None)
        assert isinstance(now_ms, int)
        self._timer.learn(Claims((), None, now_ms, next_ms), sent_at, loop.time())
        # A due time that stays overdue, such as that of a paused queue's schedule, is retried only at regular beats.
        if not moved and next_ms is not None and next_ms == before_ms and next_ms <= self._tried_ms:
            self._timer.stuck_ms = next_ms
        self._tried_ms = fired_ms
        self._schedules.review.note_clock(now_ms, has_schedules=next_ms is not None)
        self._chores.plan_if_needed(Chore.REVIEW_SCHEDULES, loop.time())
        self._chores.start(conn, loop.time())
        if (hint := self._hint_ms) is None:
            return
        if next_ms is not None and next_ms <= hint:
            # `_hint_ms` is when a consumer's claim said to try again. The timer fires no later than that, so the hint
            # is no longer needed.
            self._hint_ms = None
        elif hint <= now_ms:
            self._hint_ms = None
            self._wake()

    # Methods that track the pool's consumers and wake them

    def join(self, member: PoolMember) -> None:
        """Add a consumer."""
        self._members.append(member)
        self._changed()

    def _changed(self) -> None:
        """Send a heartbeat, because the pool's members have changed."""
        self._chores.plan(Chore.SEND_HEARTBEAT)
        if self._connector is not None:
            self._chores.start(self._connector, asyncio.get_running_loop().time())

    def _active(self) -> list[ActiveJob]:
        return [active for member in self._members for active in member.sleeper.active]

    def _concurrency(self) -> int:
        return sum(member.sleeper.concurrency for member in self._members)

    def _longest_lease_ms(self) -> int:
        """Return the longest lease of the pool's consumers: how long the pool counts as live without a heartbeat."""
        return max((member.sleeper.lease_ms for member in self._members), default=LEASE_MS)

    def leave(self, member: PoolMember) -> None:
        """Remove a consumer. If it was just woken, wake another."""
        if member in self._members:
            self._members.remove(member)
            self._changed()
        if member in self._idle:
            self._idle.remove(member)
        if self._woken is member:
            self._woken = None
            self._wake()

    def idle(self, member: PoolMember) -> None:
        """Put a consumer in line for the next wake."""
        if member not in self._idle and member in self._members:
            if member.found_nothing:
                self._idle.appendleft(member)  # the member has run no job, so it has still been idle the longest
            else:
                self._idle.append(member)
        if self._pending and self._woken is None:
            self._wake()
        self._listen()

    def answered(self, member: PoolMember, *, found: bool, next_ms: int | None = None) -> None:
        """Record the result of a claim, and wake the next consumer if there may be more jobs.

        A claim that finds no job clears the queue's wakes, and returns `next_ms`: the next time at which a claim may
        succeed (protocol §12.2). The pool must wake a consumer at that time, because it may be a new due time or the
        end of a rate window, which nothing else reports.
        """
        if next_ms is not None and all(
            known is None or next_ms < known for known in (self._timer.next_ms, self._hint_ms)
        ):
            self._hint_ms = next_ms
            self._nudge.set()
        member.found_nothing = self._woken is member and not found
        if self._woken is member:
            self._woken = None
            if found or self._pending:
                self._wake()
            self._listen()

    def _on_wake(self) -> None:
        """Handle a wake, or a disconnect that may have lost a wake."""
        if self._woken is not None:
            self._pending = True
        else:
            self._wake()
            if self._woken is None:
                # No consumer of this pool is idle, so pass the wake on, and keep it pending here as well.
                self._pass_wake_on()
        self._nudge.set()  # the next due time may have changed
        self._listen()

    def _wake(self) -> None:
        """Wake the consumer that has been idle longest, or keep the wake pending if none is idle."""
        self._pending = False
        while self._idle:
            member = self._woken = self._idle.popleft()
            if member.sleeper.on_wake():
                return
            self._woken = None
        self._pending = True

    def _listen(self) -> None:
        if self._listener is not None and self._idle and self._woken is None:
            self._listener.listen_once()

    def _on_event(self, data: bytes) -> None:
        for member in tuple(self._members):
            member.sleeper.on_event(data)

    def _pass_wake_on(self, wakes: int = 1) -> None:
        if self._connector is not None:
            pass_wake_on(self._connector, self.queue, wakes)

    def _pause_s(self) -> float:
        now = asyncio.get_running_loop().time()
        pause_s = min(super()._pause_s(), (self._timer.fires_at() or NEVER_S) - now)
        return pause_s if self._hint_ms is None else min(pause_s, (self._hint_ms - self._timer.server_ms(now)) / 1_000)
