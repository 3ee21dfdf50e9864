"""Fires due schedules. Each scheduled time becomes one job, however many processes try (protocol §9).

For storing the schedules that the code declares, see `worker/declared_schedules/schedule_sync.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.identity.minter import mint
from echomq.protocol.call import Call
from echomq.protocol.composition import or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import check_queue
from echomq.protocol.replies import Admission
from echomq.protocol.schedule_store import ScheduleClock, ScheduleStore, server_clock
from echomq.protocol.stored_schedules import SchedulePlace
from echomq.protocol.verbs import cron
from echomq.protocol.verbs.cron import CronDue, CronFired
from echomq.protocol.verbs.repeat import Due, Firing
from echomq.runtime.error_text import one_line
from echomq.runtime.events.observers import Added, Telemetry, hub
from echomq.runtime.heartbeat import DeclaringWorker, WorkerIdentity
from echomq.runtime.periodic_loop import log
from echomq.runtime.schedule_firing.blocked_warning import BlockedWarning
from echomq.runtime.schedule_firing.calendar_warning import CalendarWarning
from echomq.runtime.schedule_firing.prepared_fires import LEAD_MS, PER_CALL, PreparedFires
from echomq.runtime.schedule_firing.schedule_review import ScheduleReview
from echomq.runtime.schedule_firing.simultaneous_schedules import PER_TURN, SimultaneousSchedules
from echomq.timetables.fire_call import fire_call
from echomq.timetables.intervals import plain_interval
from echomq.timetables.occurrence_payload import payload_for_slot
from echomq.timetables.timetable import is_readable
from echomq.wire import AsyncConnector

PER_READ: Final = 10
"""How many due schedules to read at once from each of the three registries."""

_MAX_READS: Final = 10
_MAX_REFUSED: Final = 1_000
_MAX_ID_TRIES: Final = 5


class ScheduleRunner:
    """Fires one queue's due schedules, unless the queue is paused.

    `watch` receives an event for each run that this runner enqueues. `who` is the worker that it runs in.
    """

    def __init__(
        self,
        queue: str,
        mint_id: Callable[[], str] = mint,
        *,
        watch: Telemetry = hub,
        clock: ScheduleClock = server_clock,
        who: WorkerIdentity | None = None,
    ) -> None:
        worker = who if isinstance(who, DeclaringWorker) else None
        self._retire = worker.retire if worker else None
        self._declared = ((who and who.schedules) or {}).get(queue, {})
        self._queue = check_queue(queue)
        self._mint = mint_id
        self._telemetry = watch
        self._store = partial(ScheduleStore, queue, clock)
        self._calendar_warning = CalendarWarning(queue)
        self._blocked_warning = BlockedWarning(queue)
        self._has_skipped = False
        self._refused: set[str] = set()
        self.review = ScheduleReview(queue, clock, worker)
        self.prepared = PreparedFires(queue, self._prepare)
        self._has_fired_many = False
        self.simultaneous = SimultaneousSchedules(queue)

    def should_prepare(self, now_ms: int, next_ms: int) -> bool:
        """Return whether the queue is known to have many schedules, and its next due time is near."""
        has_many = self._has_fired_many or self.review.has_seen_many
        return has_many and abs(next_ms - now_ms) <= LEAD_MS and self._store().is_on_server_time

    async def fire(self, conn: AsyncConnector, now_ms: int) -> int:
        """Fire the schedules due at `now_ms`, and return how many advanced, here or in another process.

        A schedule that cannot fire is logged once, and stays due. So that such schedules don't crowd out the others,
        each read of due schedules asks for one more per such schedule, up to 1,000 more.

        If many schedules have the same due time, this returns early, and the caller should call `fire_simultaneous`.
        It also returns after each turn of prepared calls, so that the caller can claim jobs before it calls again.
        """
        moved = 0
        while self.prepared.is_due(now_ms):
            if moved:
                return moved
            moved = await self._fire_batches(conn, islice(self.prepared.take(now_ms), PER_TURN // PER_CALL))
        for _ in range(_MAX_READS):
            store, refused = self._store(), min(len(self._refused), _MAX_REFUSED)
            dues = await conn.run(store.due(now_ms, PER_READ + refused))
            if store.is_outdated():
                # A test has advanced the clock meanwhile, so return a nonzero count to make the caller try again.
                return moved + 1
            await self._retire_undeclared(conn, dues.cron)
            advanced = await self._fire_each(conn, store, [*dues.repeat, *dues.cron], store.time(now_ms))
            moved += advanced
            if advanced + min(len(self._refused), _MAX_REFUSED) - refused < PER_READ:
                break
            self._has_fired_many |= moved >= PER_CALL
            if store.is_on_server_time and await self._find_simultaneous(conn, dues.cron):
                break
        if self._has_skipped:
            self._has_skipped = False
            await self._blocked_warning.check(conn)
        return moved

    def _is_undeclared(self, due: CronDue) -> bool:
        """Whether some code has declared a schedule, but this worker's code does not."""
        return due.entry.name not in self._declared and bool(due.entry.definition and due.entry.definition.owner)

    def _prepare(self, due: CronDue) -> Call[Any] | None:
        is_doubtful = self._retire is not None and self._is_undeclared(due)
        return None if is_doubtful else self._call(ScheduleStore(self._queue), due, due.due_ms)

    async def _retire_undeclared(self, conn: AsyncConnector, dues: Iterable[CronDue]) -> None:
        """Let the due schedules rest that were deleted from the code. That changes their stamps, so they don't fire."""
        if self._retire and (names := [due.entry.name for due in dues if self._is_undeclared(due)]):
            await conn.run(together(or_refusal(self._retire(SchedulePlace(self._queue, name))) for name in names))

    async def _find_simultaneous(self, conn: AsyncConnector, dues: Iterable[CronDue]) -> bool:
        """Return whether the oldest due time in `dues` is that of simultaneous schedules."""
        times = [due.due_ms for due in dues if due.entry.name not in self._refused]
        return times.count(oldest := min(times, default=0)) >= PER_READ and await self.simultaneous.find(conn, oldest)

    async def fire_simultaneous(self, conn: AsyncConnector, now_ms: int) -> int:
        """Fire some of the simultaneous schedules that `fire` has found, if any, and return how many advanced."""
        store, dues = ScheduleStore(self._queue), await self.simultaneous.take(conn)
        self._has_fired_many |= bool(dues)
        await self._retire_undeclared(conn, dues)
        calls = (call for due in dues if (call := self._call(store, due, now_ms)) is not None)
        return await self._fire_batches(conn, _in_batches(calls))

    async def _fire_batches(self, conn: AsyncConnector, batches: Iterable[list[Call[CronFired]]]) -> int:
        sent: list[asyncio.Future[tuple[int, tuple[str, ...]]]] = []
        try:
            for calls in batches:
                sent.append(conn.submit(cron.fire_many(self._queue, calls, self._mint), ordered=False))
                conn.flush()  # the server works while the next call is built
        finally:
            answers = await asyncio.gather(*sent, return_exceptions=True)
        moved = 0
        for answer in answers:
            if isinstance(answer, tuple):
                moved += answer[0]
                self._has_skipped |= len(answer[1]) < answer[0]
                self._announce(answer[1])
            # A server error is logged later, when the schedules are fired one by one.
            elif not isinstance(answer, ServerError):
                raise answer
        return moved

    async def _fire_each(
        self, conn: AsyncConnector, store: ScheduleStore, pending: list[Due | CronDue], now_ms: int
    ) -> int:
        moved = 0
        for _ in range(_MAX_ID_TRIES):
            calls = [(due, call) for due in pending if (call := self._call(store, due, now_ms)) is not None]
            if not calls:
                break
            pending = []
            outcomes = await conn.run_many([call for _, call in calls])
            for (due, _), answer in zip(calls, outcomes, strict=True):
                if isinstance(answer, ServerError):
                    self._log_refusal(_name(due), answer)
                elif isinstance(answer, EchoMQError):
                    raise answer
                elif isinstance(answer, bool) or answer.verdict is Firing.UNREADABLE:
                    moved += 1
                    log.error(
                        "queue %s: schedule %r has stopped running, because its stored definition is unreadable; "
                        "register it again",
                        self._queue,
                        one_line(_name(due)),
                    )
                elif answer.verdict is Firing.DUPLICATE:
                    pending.append(due)  # a job id was already in use, so retry with new ids
                elif answer.verdict is Firing.FIRED:
                    moved += 1
                    self._has_skipped |= not answer.ids
                    self._announce(answer.ids)
                elif answer.verdict is Firing.LOST:
                    moved += 1
        return moved

    def _announce(self, ids: tuple[str, ...]) -> None:
        if self._telemetry.observers:
            for job_id in ids:
                self._telemetry.emit(Added(self._queue, job_id, Admission.ADMITTED))

    def _call(self, store: ScheduleStore, due: Due | CronDue, now_ms: int) -> Call[Any] | None:
        """Build the call that fires a schedule, or return None if this host cannot."""
        try:
            if isinstance(due, Due):
                interval = plain_interval(due, now_ms)
                payload = None if interval is None else payload_for_slot(due.template, *interval)
                return store.fire_plain(due.name, due.score, self._mint(), payload, due.template)
            entry, definition = due.entry, due.entry.definition
            if definition is None or not is_readable(definition):
                return cron.set_aside_unreadable(self._queue, entry)
            if definition.exclude:
                self._calendar_warning.check(entry.name, definition, now_ms)
            return fire_call(store, entry, definition, now_ms, self._mint)
        except InvalidInputError as error:  # such as a time zone that only other hosts know
            self._log_refusal(_name(due), error)
            return None

    def _log_refusal(self, name: str, error: EchoMQError) -> None:
        if name not in self._refused:
            self._refused.add(name)
            log.error(
                "queue %s: schedule %r could not create its job: %s", self._queue, one_line(name), one_line(error)
            )


def _in_batches(calls: Iterable[Call[Any]]) -> Iterator[list[Call[CronFired]]]:
    """Group the `fire` calls among `calls` so that a batch has about `PER_CALL` occurrences."""
    batch: list[Call[CronFired]] = []
    size = 0
    for call in calls:
        if (occurrences := cron.count_occurrences(call)) is not None:
            batch.append(call)
            size += occurrences
        if size >= PER_CALL:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _name(due: Due | CronDue) -> str:
    return due.name if isinstance(due, Due) else due.entry.name
