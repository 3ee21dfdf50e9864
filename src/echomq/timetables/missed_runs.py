"""Catch-up and jitter: when each slot of a schedule is due, and which missed slots still run.

Times are Unix ms on the server's clock (protocol §4, §9).
"""

from __future__ import annotations

from hashlib import sha256
from typing import Final

from echomq.protocol.fast_values import Record
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.validation import MAX_MS
from echomq.timetables.timetable import Timetable

_GRACE_MS: Final = 2_000
"""A run that is at most this late never counts as missed. This is two ticks of the loop that fires schedules."""

_ON_TIME_MS: Final = 60_000
"""A slot counts as missed if it is late by more than this, or by more than a tenth of the period."""

_LOOK_BACK_MS: Final = 60_000


class ScheduleTimes(Record, frozen=True):
    """A schedule's slots between its start and end, and the jitter that delays each slot."""

    name: str
    slots: Timetable
    start_ms: int | None = None
    end_ms: int | None = None
    jitter_ms: int = 0
    after_end: bool = False
    """Whether each slot is one period after the previous run ends, and so can fall at any time."""

    def next_slot(self, after_ms: int) -> int | None:
        """Return the first slot after `after_ms`, or None if the schedule has ended."""
        return self.first_allowed(after_ms + (self.slots.shortest_ms() if self.after_end else 1))

    def first_allowed(self, at_ms: int) -> int | None:
        """Return the first slot at or after `at_ms`, or None if the schedule has ended."""
        at_ms = max(at_ms, self.start_ms or 0)
        slot = self.slots.first_allowed(at_ms) if self.after_end else self.slots.after(at_ms - 1)
        last = MAX_MS if self.end_ms is None else self.end_ms
        return None if slot is None or slot > last else slot

    def due_ms(self, slot_ms: int) -> int:
        """Return when a slot's occurrence is due: the slot plus jitter, but no later than the next slot."""
        jitter = jitter_of(self.name, slot_ms, self.jitter_ms)
        if not jitter:
            return slot_ms
        following = None if self.after_end else self.slots.after(slot_ms)
        return slot_ms + jitter if following is None else min(slot_ms + jitter, following)

    def due_slots(self, slot_ms: int, now_ms: int, limit: int) -> list[int]:
        """Return the scheduled times from `slot_ms` onwards that are due at `now_ms`, but only the latest `limit`.

        `slot_ms` itself always counts as due.
        """
        until = now_ms if self.end_ms is None else min(now_ms, self.end_ms)
        found = self._between(slot_ms, until, limit + 1)
        if len(found) > 1 and self.due_ms(found[-1]) > now_ms:
            found.pop()
        return found[-limit:]

    def _between(self, first: int, last: int, limit: int) -> list[int]:
        if self.after_end or last < (self.slots.after(first) or MAX_MS):
            return [first]
        if (every_ms := self.slots.every_ms) is not None and not self.slots.exclude:
            newest = last - (last - self.slots.base_ms) % every_ms
            count = -((first - newest) // every_ms)
            found = [newest - n * every_ms for n in reversed(range(min(count, limit)))]
            return found if count >= limit else [first, *found]
        # Search backwards, doubling the range each time, so that a long outage doesn't require listing every missed
        # slot.
        step_ms = every_ms or _LOOK_BACK_MS
        while True:
            low = max(first, last - step_ms)
            found = [first] if low == first else []
            at = self.slots.after(low)
            while at is not None and at <= last:
                found.append(at)
                at = self.slots.after(at)
            if low == first or len(found) >= limit:
                return found[-limit:]
            step_ms *= 2


class DueRun(Record, frozen=True):
    """The action for a due schedule: enqueue a run for each of `slots`, then advance to `next_ms`, or end if None."""

    slots: tuple[int, ...]
    next_ms: int | None


def schedule_times(name: str, definition: ScheduleDefinition, slot_ms: int) -> ScheduleTimes:
    """Return the `ScheduleTimes` of a schedule whose current slot is `slot_ms`.

    Raises `InvalidInputError` if this host lacks the schedule's time zone.
    """
    slots = Timetable.of(definition, slot_ms)
    return ScheduleTimes(
        name, slots, definition.start_ms, definition.end_ms, definition.jitter_ms, definition.after_end
    )


def due_run(
    times: ScheduleTimes, definition: ScheduleDefinition, slot_ms: int, due_ms: int, now_ms: int, runs: int
) -> DueRun:
    """Decide which runs a due schedule creates now, according to `catch_up` and `max_runs`, and when it runs next.

    `slot_ms` is its oldest due scheduled time, and `due_ms` is when that became due.
    """
    limit = 1 if definition.overlap in ("wait", "cancel") else definition.catch_up_limit or 1
    slots = times.due_slots(slot_ms, now_ms, limit)
    latest = slots[-1]
    following = times.next_slot(now_ms if times.after_end else latest)
    if definition.catch_up == "skip" and now_ms - due_ms > _GRACE_MS:
        beyond = times.slots.after(latest)
        tenth = _ON_TIME_MS if beyond is None else (beyond - latest) // 10
        late_ms = now_ms - (due_ms if latest == slot_ms else times.due_ms(latest))
        if late_ms > min(tenth, _ON_TIME_MS):
            slots = []
    if definition.max_runs is not None:
        slots = slots[: max(definition.max_runs - runs, 0)]
    return DueRun(tuple(slots), following)


def jitter_of(name: str, slot_ms: int, jitter_ms: int) -> int:
    """Return a delay from 0 to `jitter_ms` that is the same in every process for a given name and slot."""
    if not jitter_ms:
        return 0
    digest = sha256(f"{name}\0{slot_ms}".encode("utf-8", "surrogatepass")).digest()
    return int.from_bytes(digest[:8], "big") % (jitter_ms + 1)
