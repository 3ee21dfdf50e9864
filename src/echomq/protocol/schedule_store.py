"""Reads and writes a queue's schedules, converting between server time and a test's clock (protocol §4, §9).

Schedules run on the server's clock, unless a test has advanced time. The server's clock cannot be set, so such a test
moves all due times back instead, while slots keep their values. The store adds that offset when it reads and subtracts
it when it writes, so that its callers see a single clock.

For single fields of declared schedules, see `stored_schedules.py`; for what a record holds, `schedule_records.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import TypeAlias

from echomq.protocol.call import Call, Plan
from echomq.protocol.composition import mapped
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleKind, ScheduleRecord, ScheduleRecords
from echomq.protocol.verbs import cron, repeat
from echomq.protocol.verbs.cron import CronDue, CronFired, Dues, Occurrence

ScheduleClock: TypeAlias = Callable[[], int | None]
"""A function that returns how many ms a test has advanced the clock, or None while an advance is in progress."""


def server_clock() -> int:
    """The default `ScheduleClock`, which is always at the server's time."""
    return 0


class ScheduleStore:
    """The `cron` and `repeat` verbs for one queue. It reads `clock` only once, so create a store per operation."""

    def __init__(self, queue: str, clock: ScheduleClock = server_clock) -> None:
        self.queue, self._clock, self._reading = queue, clock, clock()
        self._ahead_ms = self._reading or 0

    @property
    def is_on_server_time(self) -> bool:
        return self._reading == 0

    def is_outdated(self) -> bool:
        """Whether the clock has been advanced since the store was created, so that earlier reads may be wrong."""
        return self._reading is None or self._reading != self._clock()

    def time(self, server_ms: int) -> int:
        """Convert a server time to the time that schedules see, which is later if a test has advanced the clock."""
        return server_ms + self._ahead_ms

    def seen(self, record: ScheduleRecord) -> ScheduleRecord:
        """Apply a test's clock offset to the times of a schedule that was read without this store."""
        return record.shifted(self._ahead_ms)

    def look(self, name: str) -> Call[ScheduleRecords]:
        def convert(found: ScheduleRecords) -> ScheduleRecords:
            plain, other = (record and self.seen(record) for record in (found.repeat, found.cron))
            return ScheduleRecords(self.time(found.now_ms), plain, other)

        return mapped(cron.look(self.queue, name), convert)

    def due(self, server_ms: int, limit: int) -> Call[Dues]:
        """Return the schedules that are due, unless the queue is paused."""

        def convert(found: Dues) -> Dues:
            plain = tuple(
                replace(schedule, score=_shifted(schedule.score, self._ahead_ms)) for schedule in found.repeat
            )
            return Dues(
                plain, tuple(CronDue(self.seen(schedule.entry), self.time(schedule.due_ms)) for schedule in found.cron)
            )

        call = cron.due(self.queue, now_ms=server_ms, limit=limit, unless_paused=True)
        return mapped(call, convert) if self._ahead_ms else call

    def scan(self, cursor: tuple[int, str], *, slack_ms: int) -> Call[cron.ScheduleScan]:
        return cron.scan(self.queue, cursor, slack_ms=slack_ms + self._ahead_ms)

    def put(
        self,
        name: str,
        definition: ScheduleDefinition,
        records: ScheduleRecords,
        *,
        slot_ms: int | None,
        due_ms: int | None,
        paused: bool,
        state: Mapping[str, str],
    ) -> Call[bool]:
        times = {field: _shifted(state[field], -self._ahead_ms) for field in ("since_ms", "ended_ms") if field in state}
        due_ms, state = self._to_server_time(due_ms), {**state, **times}
        return cron.put(
            self.queue, name, definition, records, slot_ms=slot_ms, due_ms=due_ms, paused=paused, state=state
        )

    def pause(self, name: str) -> Plan[cron.Paused]:
        # If a test has advanced the clock, pause a `repeat` schedule with `put` instead of the pause script. That
        # script would take the schedule's score as its next scheduled time, but the test has shifted the score.
        while self._ahead_ms:
            records: ScheduleRecords = yield self.look(name)
            entry = records.entry
            if entry is None or entry.kind is not ScheduleKind.REPEAT or entry.definition is None:
                break
            if (
                yield self.put(
                    name, entry.definition, records, slot_ms=entry.next_ms, due_ms=None, paused=True, state={}
                )
            ):
                return cron.Paused.PAUSED
        done: cron.Paused = yield cron.pause(self.queue, name)
        return done

    def fire(
        self,
        entry: ScheduleRecord,
        occurrences: Iterable[Occurrence],
        *,
        next_slot_ms: int | None = None,
        next_due_ms: int | None = None,
        offset_ms: int | None = None,
        skipped: int = 0,
    ) -> Call[CronFired]:
        if self._ahead_ms:
            occurrences = [replace(occurrence, due_ms=occurrence.due_ms - self._ahead_ms) for occurrence in occurrences]
        return cron.fire(
            self.queue,
            entry,
            tuple(occurrences),
            next_slot_ms=next_slot_ms,
            next_due_ms=self._to_server_time(next_due_ms),
            offset_ms=offset_ms,
            skipped=skipped,
        )

    def fire_plain(
        self, name: str, score: str, job_id: str, payload: bytes | None, template: bytes
    ) -> Call[repeat.Fired]:
        score = _shifted(score, -self._ahead_ms)
        return repeat.fire(self.queue, name, score=score, job_id=job_id, payload=payload, template=template)

    def _to_server_time(self, at_ms: int | None) -> int | None:
        return None if at_ms is None else at_ms - self._ahead_ms


def _shifted(time: str, by_ms: int) -> str:
    """Add `by_ms` to a stored time. A value that is not a whole number is returned unchanged."""
    return str(int(time) + by_ms) if by_ms and time.isdecimal() else time
