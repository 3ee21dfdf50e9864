"""Corrects a stored next slot after the time zone data has changed, or the server's clock has jumped ahead and back."""

from __future__ import annotations

from dataclasses import replace
from datetime import tzinfo
from functools import lru_cache
from typing import Final

from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleHistory, ScheduleKind, ScheduleRecord
from echomq.timetables.missed_runs import ScheduleTimes, schedule_times
from echomq.timetables.time_zones import zone
from echomq.timetables.timetable import Timetable
from echomq.timetables.wall_clock import offset_at

CLOCK_SLACK_MS: Final = 2_000
"""How far the server's clock may go back without a schedule being corrected.

After such a small step, the schedule simply waits for the clock to catch up.
"""

_MAX_SHIFT_MS: Final = 3 * 3_600_000
_MAX_SPANS: Final = 16


def utc_offset_ms(tz: str, slot_ms: int | None) -> int | None:
    """Return a zone's UTC offset at a slot according to this host's data, or None for UTC or if there is no slot."""
    if tz in ("", "UTC") or slot_ms is None:
        return None
    return _offset_ms(zone(tz), slot_ms)


@lru_cache(maxsize=256)
def _offset_ms(tz: tzinfo, slot_ms: int) -> int | None:
    """Cached, because many schedules share a zone and a slot."""
    try:
        return offset_at(tz, slot_ms // 1_000) * 1_000
    except OverflowError, ValueError:  # the slot is after the year 9999
        return None


def current_slot(times: ScheduleTimes, slot_ms: int, offset_ms: int | None, now_ms: int) -> int | None:
    """Return a schedule's stored next scheduled time (slot), adjusted to this host's time zone data.

    `offset_ms` is the zone's UTC offset with which the stored time was computed. The adjusted time has the same
    wall-clock time. So hosts with different zone data agree on which run is next, even if they disagree on its instant.
    """
    table = times.slots
    if times.after_end:
        return times.first_allowed(slot_ms)
    own_ms = utc_offset_ms(table.tz, slot_ms) if table.line else None
    if own_ms is None or own_ms == offset_ms:
        return slot_ms if table.first_allowed(slot_ms) == slot_ms else times.next_slot(slot_ms)
    shift_ms = 0 if offset_ms is None else offset_ms - own_ms
    if table.is_slot(slot_ms):
        if not shift_ms:
            return slot_ms
        step_ms = abs(shift_ms)
        if (table.after(slot_ms) or 0) - slot_ms < step_ms or all(
            table.is_slot(slot_ms + n * step_ms) for n in range(1, 24)
        ):
            # The zone's offset has changed, but this schedule runs so often that its stored time need not be shifted.
            # It continues with its next scheduled time, as it does when the clocks change.
            return times.next_slot(min(slot_ms - 1, now_ms))
    # Shift the stored time by the change in the zone's offset, and take the scheduled time nearest to the result. There
    # may be no exact match: early releases stored no offset, and a time in an hour that a clock change skips was
    # stored as the time after the gap.
    wanted_ms = slot_ms + shift_ms
    later_ms = times.next_slot(wanted_ms - 1)
    reach_ms = _MAX_SHIFT_MS if later_ms is None else min(later_ms - wanted_ms, _MAX_SHIFT_MS)
    nearest_ms = times.next_slot(wanted_ms - max(reach_ms, 1))
    if offset_ms is None and (slot_ms % 60_000 or nearest_ms is None or nearest_ms > slot_ms + _MAX_SHIFT_MS):
        return slot_ms  # no zone change explains this slot, so it was set deliberately
    return nearest_ms


def stored_slot(entry: ScheduleRecord) -> int | None:
    """Return a schedule's next scheduled time (slot), without jitter.

    The time is normally a field of the stored schedule. For a schedule with a plain interval, or an `after_end`
    schedule whose last run has ended, it is the schedule's score in its sorted set instead.
    """
    history = entry.history
    if entry.kind is ScheduleKind.REPEAT or (history.slot_ms is None and not history.waits_for):
        return entry.next_ms
    return history.slot_ms


def timetable_of(entry: ScheduleRecord, definition: ScheduleDefinition) -> Timetable:
    """Return a stored schedule's timetable.

    A period without an anchor is counted from the next scheduled time, or else the last one, or else `start`.
    """
    return Timetable.of(definition, stored_slot(entry) or entry.history.last_slot_ms or definition.start_ms or 0)


def corrected(entry: ScheduleRecord, now_ms: int) -> ScheduleRecord:
    """Return the record with its next slot corrected, or `entry` itself if it is already correct.

    Raises `InvalidInputError` if this host cannot evaluate the timing.
    """
    definition, stored_ms = entry.definition, stored_slot(entry)
    if definition is None or (definition.max_runs is not None and entry.history.runs >= definition.max_runs):
        return entry
    history = _history_before_clock_jump(entry, definition, now_ms)
    if history is None:
        if stored_ms is None:
            return entry
        times = schedule_times(entry.name, definition, stored_ms)
        slot_ms = current_slot(times, stored_ms, entry.history.offset_ms, now_ms)
        if slot_ms == stored_ms:
            return entry
        history = replace(entry.history, slot_ms=slot_ms)
    slot_ms, score = history.slot_ms, "inf"
    if slot_ms is not None and not history.paused:
        score = str(schedule_times(entry.name, definition, slot_ms).due_ms(slot_ms))
    history = replace(history, waits_for="", offset_ms=utc_offset_ms(definition.tz, slot_ms))
    return replace(entry, score=score, history=history)


def _history_before_clock_jump(
    entry: ScheduleRecord, definition: ScheduleDefinition, now_ms: int
) -> ScheduleHistory | None:
    """Return a schedule's corrected history if the server's clock has jumped ahead and back, or else None.

    While the clock was ahead, the schedule may have skipped some scheduled times and run others too early. It goes back
    to the skipped times that are in the future again. The times that ran too early are recorded in `ran_ahead`, so that
    they don't run twice.
    """
    history, slot_ms = entry.history, stored_slot(entry)
    since_ms, gap, latest_ms = history.since_ms or 0, history.gap, now_ms + CLOCK_SLACK_MS
    if max(since_ms, gap[1] if gap else 0, history.ended_ms or 0) <= latest_ms:
        return None
    last_ms = history.last_slot_ms or history.last_run_ms or -1
    times = schedule_times(entry.name, definition, slot_ms or (gap[0] if gap else last_ms))
    ran = [(gap[1], last_ms)] if gap else []
    if definition.after_end:
        slot_ms = times.next_slot(now_ms)
    elif since_ms > latest_ms:
        ran.append((since_ms, min(gap[0] - 1, last_ms) if gap else last_ms))
        floats = definition.every_ms is not None and definition.anchor_ms is None and definition.start_ms is None
        # A periodic schedule that has not run yet keeps the same delay before its first run, counted from now.
        slot_ms = slot_ms - since_ms + now_ms if floats and slot_ms and last_ms < 0 else times.next_slot(now_ms)
    elif gap:
        slot_ms = times.next_slot(gap[0] - 1)
    spans = sorted(span for span in (*history.ran_ahead, *ran) if span[1] >= max(span[0], slot_ms or 0))
    return replace(
        history,
        slot_ms=slot_ms,
        last_slot_ms=None,
        ended_ms=None,
        since_ms=min(since_ms, now_ms),
        gap=None,
        ran_ahead=tuple(spans[:_MAX_SPANS]),
    )


def state_fields(stored: ScheduleHistory, history: ScheduleHistory, tz: str, slot_ms: int | None) -> dict[str, str]:
    """Return the extra hash fields to write with a schedule, as the `state` argument of `cron.put`.

    They hold the corrections by which `history` differs from `stored`, and the zone's UTC offset at the next scheduled
    time.
    """
    fields = {
        name: str(getattr(history, name) or "")
        for name in ("last_slot_ms", "ended_ms", "since_ms")
        if getattr(history, name) != getattr(stored, name)
    }
    if (history.gap, history.ran_ahead) != (stored.gap, stored.ran_ahead):
        fields |= {"gap": "", "ran_ahead": ",".join(f"{first} {last}" for first, last in history.ran_ahead)}
    if (offset_ms := utc_offset_ms(tz, slot_ms)) is not None:
        fields["slot_offset"] = f"{slot_ms} {offset_ms}"
    return fields
