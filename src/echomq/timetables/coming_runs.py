"""Lists the upcoming runs of a registered schedule."""

from __future__ import annotations

from collections.abc import Iterator

from echomq.protocol.schedule_records import ScheduleRecord
from echomq.timetables.missed_runs import schedule_times
from echomq.timetables.outdated_slots import corrected, stored_slot


def coming_runs(entry: ScheduleRecord, now_ms: int) -> Iterator[int]:
    """Yield the due time of each upcoming run, as far as it is known. Several overdue runs are yielded as one.

    Raises `InvalidInputError` if this host cannot evaluate the schedule's timing.
    """
    entry = corrected(entry, now_ms)
    definition, history, slot_ms, due_ms = entry.definition, entry.history, stored_slot(entry), entry.next_ms
    if definition is None or history.paused or slot_ms is None or due_ms is None:
        return
    times, runs = schedule_times(entry.name, definition, slot_ms), history.runs
    if history.waits_for or definition.after_end:
        due_ms = times.due_ms(slot_ms)
    while definition.max_runs is None or runs < definition.max_runs:
        if not any(first <= slot_ms <= last for first, last in history.ran_ahead):
            runs += 1
            yield due_ms
        following = times.next_slot(slot_ms if due_ms > now_ms else now_ms)
        if following is None or definition.after_end:
            return
        slot_ms, due_ms = following, times.due_ms(following)
