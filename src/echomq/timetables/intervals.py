"""Finds the start of a run's interval (protocol §9).

A schedule's intervals have covered the time up to the scheduled time before its next one, unless its record's
`first_interval` names another start for that next run. Whatever advances a schedule without a run writes that field:
a registration here, and a skipped run in fire_schedule.lua. So time that was left out on purpose stays left out.
"""

from __future__ import annotations

from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleHistory, ScheduleRecord
from echomq.protocol.verbs.repeat import Due
from echomq.timetables.outdated_slots import stored_slot, timetable_of
from echomq.timetables.timetable import Timetable


def interval_start(
    entry: ScheduleRecord, definition: ScheduleDefinition, table: Timetable, slot_ms: int, next_ms: int | None
) -> int:
    """Return the start of the interval of a run at `slot_ms`. `next_ms` is the oldest scheduled time without a run.

    With the default `catch_up`, the run also covers the times that were missed, unless the schedule is paused. An
    `after_end` schedule has no fixed times, so the scheduled time of its last run is used.
    """
    joins, last_ms = definition.catch_up == "one" and not entry.history.paused, entry.history.last_slot_ms
    if joins and next_ms is not None:
        slot_ms = min(slot_ms, next_ms)
    if (first := _coming_first_interval(entry)) and first[0] < slot_ms <= first[1]:
        return first[0]
    if definition.after_end:
        return min(covered_at_least(entry.history) or max(slot_ms - table.shortest_ms(), 0), slot_ms)
    since_ms = table.before(slot_ms)
    # The last run was for that time too if new zone data has moved it since.
    if joins and last_ms and last_ms != since_ms and table.before(since_ms) < last_ms < slot_ms:
        return last_ms
    return since_ms


def plain_interval(due: Due, now_ms: int) -> tuple[int, int] | None:
    """Return the interval of the run of a due schedule in `repeat`, which always has the default `catch_up`.

    Return None if the schedule's stored due time is not a timestamp.
    """
    if not (due.score.isascii() and due.score.isdigit()) or due.every_ms < 1:
        return None
    next_ms = int(due.score)
    slot_ms = next_ms + max(now_ms - next_ms, 0) // due.every_ms * due.every_ms
    since, _, until = due.first_interval.partition(" ")
    if until == due.score and since.isdecimal():
        return int(since), slot_ms
    return Timetable(every_ms=due.every_ms, base_ms=next_ms).before(next_ms), slot_ms


def first_interval_field(old: ScheduleRecord, new: ScheduleDefinition, slot_ms: int, now_ms: int) -> dict[str, str]:
    """Return the field to store, as `state` in `cron.put`, when a schedule's times or its next run change.

    This field makes the interval of the new next run start where the last one ended. `slot_ms` is that run's scheduled
    time, or 0 if there is none.
    """
    if old.definition is None or old.history.last_run_ms is None:
        return {}
    old_times, new_times = timetable_of(old, old.definition), Timetable.of(new, slot_ms)
    is_same = old_times.same_times(new_times) and old_times.exclude == new_times.exclude
    if is_same and (slot_ms == stored_slot(old) or not (new.catch_up == "one" or _coming_first_interval(old))):
        return {}
    since_ms = max(covered_at_least(old.history), _next_start(old, old.definition, now_ms, catch_up=new.catch_up))
    return {"first_interval": "" if not since_ms or 0 < slot_ms <= since_ms else f"{since_ms} {slot_ms}"}


def covered_at_least(history: ScheduleHistory) -> int:
    """Return the latest time that a schedule's history names as the end of an interval, or 0."""
    return max(history.last_slot_ms or 0, history.first_interval[0] if history.first_interval else 0)


def _next_start(old: ScheduleRecord, definition: ScheduleDefinition, now_ms: int, *, catch_up: str) -> int:
    """Return where the next run's interval would have started under the old timing, or 0 if at the last one's end.

    Scheduled times that were skipped on purpose are not covered by any interval.
    """
    table, next_ms, skips = timetable_of(old, definition), stored_slot(old), old.history.paused or catch_up == "skip"
    if definition.after_end or (next_ms is None and catch_up == "one" and not skips):
        return 0
    if next_ms is None or (next_ms <= now_ms and skips):
        return table.before(now_ms + 1)
    return interval_start(old, definition, table, next_ms, next_ms)


def _coming_first_interval(entry: ScheduleRecord) -> tuple[int, int] | None:
    first = entry.history.first_interval
    return first if first and first[1] == stored_slot(entry) else None
