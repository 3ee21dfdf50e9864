"""Checks the stored next runs of a queue's schedules, and corrects any that are wrong.

This happens when a worker starts, since it may have new time zone data, and when the server's clock goes back. The
review also notes the jobs that the schedules send but that the worker doesn't know, for `echomq health`.

For comparing the stored schedules with the code, see `worker/declared_schedules/schedule_sync.py`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, Final

from echomq.helpers.text import counted
from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Call, Plan
from echomq.protocol.schedule_records import ScheduleRecords
from echomq.protocol.schedule_store import ScheduleClock, ScheduleStore
from echomq.protocol.verbs import cron
from echomq.runtime.heartbeat import DeclaringWorker
from echomq.runtime.periodic_loop import log
from echomq.timetables.outdated_slots import CLOCK_SLACK_MS, corrected, state_fields, utc_offset_ms
from echomq.wire import AsyncConnector

_MAX_SCHEDULES_PER_JOB: Final = 10
"""How many schedules are noted for an unknown job, so that removing one of them doesn't hide the others."""

_LEAP_MS: Final = 10_000
_WATCH_S: Final = 600.0
"""How long to keep reading the server's clock at every beat after it has jumped forward, even on an idle queue.

The clock may jump back, and the schedules' next runs then need correcting.
"""


class ScheduleReview:
    """Reviews the stored next runs of one queue's schedules, in short steps."""

    def __init__(self, queue: str, clock: ScheduleClock, worker: DeclaringWorker | None = None) -> None:
        self._queue, self._worker = queue, worker
        self._known_jobs: set[str] = set()
        self.unknown_jobs: dict[str, list[str]] = {}
        """The jobs that schedules send but that the worker doesn't know, each with the names of some such schedules."""
        self._store = partial(ScheduleStore, queue, clock)
        self._cursor: tuple[int, str] | None = None
        self._clock_ms: float | None = None
        """The server's clock minus the monotonic clock."""
        self._latest_ms = 0
        self._watch_until = 0.0
        self._moved = 0
        self.is_due = False
        """Whether `step` has work to do."""
        self.has_seen_many = False
        """Whether there were too many schedules to review in one step."""

    @property
    def needs_beat(self) -> bool:
        """Whether a review is due, or the clock has recently jumped forward and so may jump back."""
        return self.is_due or monotonic() < self._watch_until

    def note_clock(self, now_ms: int, *, has_schedules: bool = True) -> None:
        """Record the server's time. A review becomes due on the first call, and when the clock has gone back."""
        before_ms, self._clock_ms = self._clock_ms, now_ms - monotonic() * 1_000
        if before_ms is None:
            self.is_due = has_schedules
        elif now_ms < self._latest_ms - CLOCK_SLACK_MS:
            self.is_due, self._cursor, self._watch_until = True, None, 0.0
            if has_schedules:
                log.warning(
                    "queue %s: the server's clock went back by %.0f s; schedules will not repeat the runs that they "
                    "have already created",
                    self._queue,
                    (before_ms - self._clock_ms) / 1_000,
                )
        elif self._clock_ms > before_ms + _LEAP_MS:
            self._watch_until = monotonic() + _WATCH_S
        self._latest_ms = now_ms

    async def step(self, conn: AsyncConnector) -> int:
        """Check some schedules, and return how many were corrected."""
        cursor = self._cursor = self._cursor or cron.SCAN_START
        found = await conn.run(self._store().scan(cursor, slack_ms=CLOCK_SLACK_MS))
        self.has_seen_many |= found.cursor is not None
        if self._worker is not None:
            self._note_unknown(self._worker, found.jobs)
        names = list(found.doubtful)
        for name, tz, slot_ms, offset_ms in found.zoned:
            with suppress(InvalidInputError):  # the error is reported when the schedule is due
                if utc_offset_ms(tz, slot_ms) != offset_ms:
                    names.append(name)
        moved = 0
        for name in names:
            moved += await conn.run(self._correct(name))
        self._moved += moved
        if self._cursor is cursor:  # else the clock went back meanwhile, and the review starts over
            self._cursor, self.is_due = found.cursor, found.cursor is not None
        if self._moved and not self.is_due:
            log.warning(
                "queue %s: moved the next run of %s, because the time-zone data or the server's clock changed",
                self._queue,
                counted(self._moved, "schedule"),
            )
            self._moved = 0
        return moved

    def _note_unknown(self, worker: DeclaringWorker, jobs: dict[str, list[str]]) -> None:
        for job in jobs.keys() - self._known_jobs:
            if worker.import_job and job not in self.unknown_jobs and worker.lack_for(job) == "name":
                worker.import_job(job)
            if worker.lack_for(job) == "name":
                self.unknown_jobs[job] = (self.unknown_jobs.get(job, []) + jobs[job])[:_MAX_SCHEDULES_PER_JOB]
            else:
                self._known_jobs.add(job)

    def _correct(self, name: str) -> Plan[bool]:
        """Correct a schedule's stored next run if it is wrong, and return whether it was wrong.

        The result is True even if the write has no effect because another process has just changed the schedule.

        An invalid schedule is skipped. The calls are outside that handling, because a reconnect can raise
        `InvalidInputError` too, and the step must then be repeated.
        """
        store = self._store()
        try:
            look = store.look(name)
        except InvalidInputError:
            return False
        if (correction := _correction(store, name, (yield look))) is not None:
            yield correction
        return correction is not None


def _correction(store: ScheduleStore, name: str, records: ScheduleRecords) -> Call[Any] | None:
    """Return the call that corrects a schedule's next run, or None if that run is right or the schedule is invalid."""
    if (stored := records.entry) is None or store.is_outdated():
        return None
    try:
        expected = corrected(stored, records.now_ms)
        if expected is stored or expected.definition is None:
            return None
        return store.put(
            name,
            expected.definition,
            records,
            slot_ms=expected.history.slot_ms,
            due_ms=expected.next_ms,
            paused=expected.history.paused,
            state=state_fields(stored.history, expected.history, expected.definition.tz, expected.history.slot_ms),
        )
    except InvalidInputError:  # the error is reported when the schedule is due
        return None
