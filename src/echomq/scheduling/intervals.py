"""Finds the start of a run's interval: the previous scheduled time, even if the schedule has changed since."""

from __future__ import annotations

from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecord
from echomq.scheduling.outdated_slots import stored_slot, timetable_of
from echomq.scheduling.timetable import Timetable


def slot_before(entry: ScheduleRecord, definition: ScheduleDefinition, table: Timetable, slot_ms: int) -> int:
    """Return the start of the interval of the run scheduled for `slot_ms`.

    An `after_end` schedule has no fixed times, so the scheduled time of its last run is used.
    """
    if (first := _coming_first_interval(entry)) and first[0] < slot_ms <= first[1]:
        return first[0]
    if not definition.after_end:
        return table.before(slot_ms)
    last_ms = entry.history.last_slot_ms
    return max(slot_ms - table.shortest_ms(), 0) if last_ms is None else min(last_ms, slot_ms)


def first_interval_field(old: ScheduleRecord, new: ScheduleDefinition, slot_ms: int, now_ms: int) -> dict[str, str]:
    """Return the field to store, as `state` in `cron.put`, when a schedule's timing changes.

    Each run has an interval, which normally starts at the previous scheduled time. This field makes the first interval
    under the new timing start where the last one under the old timing ended.
    """
    if old.definition is None or old.history.last_run_ms is None:
        return {}
    old_times, new_times = timetable_of(old, old.definition), Timetable.of(new, slot_ms)
    is_same = old_times.same_times(new_times) and old_times.exclude == new_times.exclude
    if is_same and (slot_ms == stored_slot(old) or not _coming_first_interval(old)):
        return {}
    since_ms = _covered_until(old, old.definition, now_ms, skips=new.catch_up == "skip")
    return {"first_interval": "" if since_ms is None or since_ms >= slot_ms else f"{since_ms} {slot_ms}"}


def _covered_until(old: ScheduleRecord, definition: ScheduleDefinition, now_ms: int, *, skips: bool) -> int | None:
    """Return the time at which the next run's interval would have started under the schedule's old timing.

    Scheduled times that were skipped on purpose are not covered by any interval.
    """
    if definition.after_end:
        return old.history.last_slot_ms
    table, next_ms = timetable_of(old, definition), stored_slot(old)
    if next_ms is None or (next_ms <= now_ms and (old.history.paused or skips)):
        return table.before(now_ms + 1)
    return slot_before(old, definition, table, next_ms)


def _coming_first_interval(entry: ScheduleRecord) -> tuple[int, int] | None:
    first = entry.history.first_interval
    return first if first and first[1] == stored_slot(entry) else None
