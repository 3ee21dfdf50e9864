"""A queue's schedules, read and written on the schedules' clock (protocol §4, §9).

That is the server's clock, unless a test has advanced it. The server's cannot be set, so the test has moved all due
times back instead, while slots keep their values. The store adds that span when it reads and takes it off when it
writes, so that its users see one clock.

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
"""Returns by how many ms a test has advanced the clock, or None while it is doing so."""


def server_clock() -> int:
    """The clock that nobody advances."""
    return 0


class ScheduleStore:
    """Reads `clock` once, so make a store for each operation. Its verbs are those of `cron` and `repeat`."""

    def __init__(self, queue: str, clock: ScheduleClock = server_clock) -> None:
        self.queue, self._clock, self._reading = queue, clock, clock()
        self._ahead_ms = self._reading or 0

    @property
    def is_on_server_time(self) -> bool:
        return self._reading == 0

    def is_outdated(self) -> bool:
        """Whether the clock has been moved since the store was made, so that what it has read may be wrong."""
        return self._reading is None or self._reading != self._clock()

    def time(self, server_ms: int) -> int:
        """Return what the schedules' clock shows when the server's shows `server_ms`."""
        return server_ms + self._ahead_ms

    def seen(self, record: ScheduleRecord) -> ScheduleRecord:
        """Return a record that was read without the store, as the store would have."""
        return record.shifted(self._ahead_ms)

    def look(self, name: str) -> Call[ScheduleRecords]:
        def seen(found: ScheduleRecords) -> ScheduleRecords:
            plain, other = (each and self.seen(each) for each in (found.repeat, found.cron))
            return ScheduleRecords(self.time(found.now_ms), plain, other)

        return mapped(cron.look(self.queue, name), seen)

    def due(self, server_ms: int, limit: int) -> Call[Dues]:
        """Return the schedules that are due, unless the queue is paused."""

        def seen(found: Dues) -> Dues:
            plain = tuple(replace(each, score=_moved(each.score, self._ahead_ms)) for each in found.repeat)
            return Dues(plain, tuple(CronDue(self.seen(each.entry), self.time(each.due_ms)) for each in found.cron))

        call = cron.due(self.queue, now_ms=server_ms, limit=limit, unless_paused=True)
        return mapped(call, seen) if self._ahead_ms else call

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
        times = {field: _moved(state[field], -self._ahead_ms) for field in ("since_ms", "ended_ms") if field in state}
        due_ms, state = self._stored(due_ms), {**state, **times}
        return cron.put(
            self.queue, name, definition, records, slot_ms=slot_ms, due_ms=due_ms, paused=paused, state=state
        )

    def pause(self, name: str) -> Plan[cron.Paused]:
        while self._ahead_ms:  # the script would take a plain period's stored score for its slot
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
            occurrences = [replace(each, due_ms=each.due_ms - self._ahead_ms) for each in occurrences]
        return cron.fire(
            self.queue,
            entry,
            tuple(occurrences),
            next_slot_ms=next_slot_ms,
            next_due_ms=self._stored(next_due_ms),
            offset_ms=offset_ms,
            skipped=skipped,
        )

    def fire_plain(
        self, name: str, score: str, job_id: str, payload: bytes | None, template: bytes
    ) -> Call[repeat.Fired]:
        score = _moved(score, -self._ahead_ms)
        return repeat.fire(self.queue, name, score=score, job_id=job_id, payload=payload, template=template)

    def _stored(self, at_ms: int | None) -> int | None:
        return None if at_ms is None else at_ms - self._ahead_ms


def _moved(time: str, by_ms: int) -> str:
    """Move a stored time. What is no whole number stays as it is."""
    return str(int(time) + by_ms) if by_ms and time.isdecimal() else time
