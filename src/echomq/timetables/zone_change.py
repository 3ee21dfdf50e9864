"""Moves a schedule to another time zone, so that each date and time of day still gets one run (protocol §9)."""

from __future__ import annotations

from dataclasses import replace

from echomq.identity.errors import InvalidInputError
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecord
from echomq.timetables.cron_matching import CronLine
from echomq.timetables.intervals import covered_at_least
from echomq.timetables.missed_runs import schedule_times
from echomq.timetables.next_run import parsed_lines
from echomq.timetables.time_zones import offsets_of, zone
from echomq.timetables.wall_clock import DAY, instant_of, offset_at


def in_new_zone(old: ScheduleRecord, new: ScheduleDefinition, now_ms: int) -> ScheduleRecord | None:
    """Return the record as if the schedule had reached the same date and time of day in the zone of `new`.

    Return None unless `new` has the same cron lines in another zone. Lines that run in every hour of the day just go
    on, because they would otherwise stop for hours, or repeat them.
    """
    before, history = old.definition, old.history
    if before is None or before.tz == new.tz or not (before.line and new.line):
        return None
    reached_ms = max(now_ms, history.internal_reached_ms or 0)
    if history.slot_ms is not None:
        reached_ms = min(reached_ms, history.slot_ms - 1)
    # Scheduled times only go forward, so one that has moved to before the last run is left out.
    last_ms = covered_at_least(history)
    try:
        old_zone, new_zone = zone(before.tz), zone(new.tz)
        if _times_of(before.line) != _times_of(new.line) or offsets_of(old_zone) == offsets_of(new_zone):
            return None
    except InvalidInputError:  # this host cannot read the old definition
        return None
    # In an hour that a clock change repeats, the last run can have the later time of day.
    wall = max(at + offset_at(old_zone, at) for at in (reached_ms // 1_000, last_ms // 1_000))
    if len({second // 3_600 for line in parsed_lines(new.line) for second in line.times_on(wall // DAY)}) == 24:
        return None
    definition, reached_ms = replace(before, line=new.line, tz=new.tz), instant_of(new_zone, wall + 1) * 1_000 - 1
    times = schedule_times(old.name, definition, 0)
    slot_ms = times.next_slot(max(reached_ms, last_ms))
    # A run whose time has passed only in the new zone is due now, so that it doesn't count as missed.
    score = "inf" if slot_ms is None or history.paused else str(max(times.due_ms(slot_ms), now_ms))
    history = replace(history, slot_ms=slot_ms, waits_for="", internal_reached_ms=reached_ms)
    return replace(old, definition=definition, score=score, history=history)


def _times_of(lines: str) -> set[object]:
    """Return a value that is equal for all spellings of the same days and times of day.

    An RRULE's start and end are ignored, because their stored form depends on the zone.
    """
    parsed = parsed_lines(lines)
    return {line.meaning if isinstance(line, CronLine) else replace(line, start=0, until=None) for line in parsed}
