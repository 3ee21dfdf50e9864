"""Works out a schedule's next run when it is registered or resumed, from its stored record and its new definition."""

from __future__ import annotations

from typing import Final

from echomq.app.schedules.schedule_options import Timing
from echomq.identity.errors import InvalidInputError
from echomq.protocol.fast_values import Record
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleHistory, ScheduleKind, ScheduleRecord

_SAME_TIME_MS: Final = 1_000
"""A `first_in` that the caller computes from a fixed time gives a slightly different time with each call."""


class NextRun(Record, frozen=True):
    """The scheduled time and due time of a schedule's next run, and whether the schedule is paused."""

    slot_ms: int | None
    due_ms: int | None
    paused: bool
    waits_for: str = ""
    """The id of the job that must still finish before the next run, if any."""


def next_run_of(
    old: ScheduleRecord | None, now_ms: int, name: str, definition: ScheduleDefinition, timing: Timing
) -> NextRun:
    """Work out a schedule's next run, keeping the current one unless the timing has changed."""
    from echomq.timetables.missed_runs import schedule_times
    from echomq.timetables.zone_change import in_new_zone

    old = old and (in_new_zone(old, definition, now_ms) or old)
    history = ScheduleHistory() if old is None else history_with_slot(old)
    paused = history.paused if timing.paused is None else timing.paused
    if definition.max_runs is not None and history.runs >= definition.max_runs:
        return NextRun(None, None, paused)
    if old is not None and (sooner := _sooner_first_run(old, definition, timing, now_ms)):
        return NextRun(*sooner, paused)
    reached_ms = max(now_ms, history.internal_reached_ms or 0)
    slot_ms, before = history.slot_ms, None if old is None else old.definition
    if old is not None and before is not None and before.after_end and definition.after_end:
        if history.waits_for:
            return NextRun(None, old.next_ms or now_ms, paused, history.waits_for)
        if before == definition and paused == history.paused:
            return NextRun(slot_ms, old.next_ms, paused)
    if definition.after_end and history.ended_ms is not None:
        # An `after_end` schedule normally counts its interval from the end of its last run. But the end of the run that
        # reached `max_runs` or `end` is not recorded, so `ended_ms` may belong to the run before it. In that case,
        # count from the last run's scheduled time.
        slot_ms = schedule_times(name, definition, 0).next_slot(max(history.ended_ms, history.last_slot_ms or 0))
    elif old is None or slot_ms is None or not _next_run_still_valid(old, definition, slot_ms, now_ms):
        goes_on = before is not None and same_times(before, definition)
        from_ms = reached_ms if goes_on and definition.line else now_ms
        slot_ms = _first_slot(name, definition, timing, from_ms, _last_slot(old, now_ms), goes_on=goes_on)
    elif history.paused and not paused and slot_ms <= now_ms and not definition.after_end:
        slot_ms = schedule_times(name, definition, slot_ms).next_slot(now_ms)
    elif before is not None and before.exclude != definition.exclude:
        # The exclusions have changed, so the next scheduled time may now be excluded, or an earlier one may now be
        # allowed. Don't look for an earlier time if the schedule is still waiting for `first_in` to pass before its
        # first run.
        is_delayed = definition.every_ms is not None and timing.first_in_ms and not history.last_id
        earliest_ms = slot_ms if is_delayed else min(slot_ms, max(reached_ms, history.last_slot_ms or 0) + 1)
        slot_ms = schedule_times(name, definition, slot_ms).first_allowed(earliest_ms)
    if slot_ms is None:
        return NextRun(None, None, paused)
    if old is not None and old.next_ms is not None and _keeps_due_time(old, definition, slot_ms):
        return NextRun(slot_ms, old.next_ms, paused, history.waits_for)
    return NextRun(slot_ms, schedule_times(name, definition, slot_ms).due_ms(slot_ms), paused)


def same_times(before: ScheduleDefinition, new: ScheduleDefinition) -> bool:
    """Whether two definitions name the same times, however they are spelled. Exclusions are ignored."""
    from echomq.timetables.timetable import Timetable

    if before.after_end != new.after_end or (before.anchor_ms is None) != (new.anchor_ms is None):
        return False
    try:
        return before.grid == new.grid or Timetable.of(before).same_times(Timetable.of(new))
    except InvalidInputError:  # this host cannot parse the old definition
        return False


def _first_slot(
    name: str, definition: ScheduleDefinition, timing: Timing, now_ms: int, last_ms: int | None, *, goes_on: bool
) -> int | None:
    """Return a schedule's first scheduled time under its new timing.

    The result is not in the past, and not before `last_ms`, the scheduled time of the schedule's last run.
    """
    from echomq.timetables.missed_runs import schedule_times

    base_ms, after_ms = timing.base_ms, max(timing.rounded_now_ms(now_ms), -1 if last_ms is None else last_ms)
    if definition.every_ms is not None and base_ms is None:
        if last_ms is None or not goes_on:
            first_ms = now_ms + (timing.first_in_ms or 0)
            if timing.first_in_ms is None and last_ms is not None:
                first_ms = last_ms + definition.every_ms
            slot_ms = max(first_ms, after_ms)
            return schedule_times(name, definition, slot_ms).first_allowed(slot_ms)
        base_ms = last_ms
    return schedule_times(name, definition, base_ms or 0).first_allowed(after_ms + 1)


def _sooner_first_run(
    old: ScheduleRecord, new: ScheduleDefinition, timing: Timing, now_ms: int
) -> tuple[int, int] | None:
    """Return the scheduled time and due time that `first_in` gives now, if they bring the first run forward.

    A later time is ignored, because a longer `first_in` looks like the same one after a restart.
    """
    from echomq.timetables.missed_runs import schedule_times

    limit_ms = (history_with_slot(old).slot_ms or 0) - _SAME_TIME_MS
    if timing.first_in_ms is None or old.history.last_run_ms is not None or now_ms + timing.first_in_ms >= limit_ms:
        return None
    slot_ms = _first_slot(old.name, new, timing, now_ms, None, goes_on=False)
    if slot_ms is None or slot_ms >= limit_ms:
        return None
    due_ms = schedule_times(old.name, new, slot_ms).due_ms(slot_ms)
    return slot_ms, min(due_ms, old.next_ms or due_ms)  # the new time may have more jitter


def _last_slot(old: ScheduleRecord | None, now_ms: int) -> int | None:
    """Return the scheduled time of a schedule's last run, or None if it is unknown.

    A schedule with a plain interval does not store that time. It is then taken to be one interval before the next run,
    provided that the result is not in the future, the next run is not due yet, and the schedule's `start` has passed.
    """
    if old is None:
        return None
    history, before = history_with_slot(old), old.definition
    if history.last_slot_ms is not None or history.slot_ms is None or before is None or before.every_ms is None:
        return history.last_slot_ms
    last_ms = history.slot_ms - before.every_ms
    return last_ms if last_ms <= now_ms < history.slot_ms and not _waits_for_start(before, now_ms) else None


def _waits_for_start(definition: ScheduleDefinition, now_ms: int) -> bool:
    return (definition.start_ms or 0) > now_ms


def history_with_slot(old: ScheduleRecord) -> ScheduleHistory:
    """Return a schedule's history with its next scheduled time, which a plain interval stores only as its score."""
    if old.kind is not ScheduleKind.REPEAT:
        return old.history
    return ScheduleHistory(slot_ms=old.next_ms, last_id=old.history.last_id)


def _next_run_still_valid(old: ScheduleRecord, new: ScheduleDefinition, slot_ms: int, now_ms: int) -> bool:
    """Whether the schedule's next slot is also valid under its new timing."""
    before = old.definition
    if before is None or old.score is None or not same_times(before, new):
        return False
    if new.start_ms != before.start_ms:
        if new.every_ms is not None and new.anchor_ms is None:
            if new.start_ms is not None or _waits_for_start(before, now_ms):
                return False  # the interval is counted from `start`, so every slot moves
        elif slot_ms > now_ms:
            return False  # with the new start, an earlier slot may come first
    last = slot_ms if new.end_ms is None else new.end_ms
    return (slot_ms if new.start_ms is None else new.start_ms) <= slot_ms <= last


def _keeps_due_time(old: ScheduleRecord, new: ScheduleDefinition, slot_ms: int) -> bool:
    return (
        old.definition is not None
        and old.definition.jitter_ms == new.jitter_ms
        and (not old.history.waits_for or old.definition.overlap == new.overlap)
        and same_times(old.definition, new)
        and history_with_slot(old).slot_ms == slot_ms
    )
