"""Builds the call that fires a due schedule (protocol §9). All times are on the `ScheduleStore`'s clock."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from echomq.protocol.call import Call
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecord
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.validation import MAX_MS
from echomq.protocol.verbs.cron import CronFired, Occurrence
from echomq.timetables.intervals import interval_start
from echomq.timetables.missed_runs import DueRun, due_run, schedule_times
from echomq.timetables.occurrence_payload import payload_for_slot
from echomq.timetables.outdated_slots import current_slot, stored_slot, utc_offset_ms

_SLOTS_PER_CALL: Final = 25


def fire_call(
    store: ScheduleStore, entry: ScheduleRecord, definition: ScheduleDefinition, now_ms: int, mint: Callable[[], str]
) -> Call[CronFired]:
    """Return the call that fires a schedule stored in the `cron` or `plans` set.

    Raises `InvalidInputError` if this host lacks the schedule's time zone.
    """
    stored_ms, due_ms = stored_slot(entry), entry.next_ms
    # An `after_end` schedule has no next time while it waits for a run to end. So create no job, and only let the
    # script check on that run.
    if stored_ms is None or due_ms is None:
        return store.fire(entry, ())
    times = schedule_times(entry.name, definition, stored_ms)
    slot_ms = current_slot(times, stored_ms, entry.history.offset_ms, now_ms)
    if slot_ms is not None and (slot_ms != stored_ms or definition.after_end):
        due_ms = max(due_ms, times.due_ms(slot_ms))
    if slot_ms is None or due_ms > now_ms:
        step = DueRun((), slot_ms)
    else:
        # A scheduled time that had to wait for the previous run to end does not count as missed.
        has_waited = entry.history.waits_for or entry.history.ended_ms
        rules = replace(definition, catch_up="one", catch_up_limit=None) if has_waited else definition
        step = due_run(times, rules, slot_ms, due_ms, now_ms, entry.history.runs)
    slots, rest = step.slots[:_SLOTS_PER_CALL], step.slots[_SLOTS_PER_CALL:]
    # Scheduled times that don't fit in this call stay due. If overlap is not allowed, they are skipped instead, because
    # their runs would overlap the first one.
    next_ms, skipped = (rest[0], 0) if rest and definition.overlap == "allow" else (step.next_ms, len(rest))
    occurrences: list[Occurrence] = []
    for slot in slots:
        since_ms = interval_start(entry, definition, times.slots, slot, slot_ms)
        template, offset_ms = definition.template, utc_offset_ms(definition.tz, slot)
        payload = payload_for_slot(template, since_ms, slot, offset_ms, definition.expires_in_ms) or template
        occurrences.append(Occurrence(mint(), slot, due_ms if slot == slot_ms else times.due_ms(slot), payload))
    return store.fire(
        entry,
        occurrences,
        next_slot_ms=next_ms,
        next_due_ms=None if next_ms is None else min(times.due_ms(next_ms), MAX_MS),
        offset_ms=utc_offset_ms(definition.tz, next_ms),
        skipped=skipped,
    )
