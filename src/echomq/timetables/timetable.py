"""`Timetable`: all the slots defined by a schedule's stored period or lines, time zone and exclusions."""

from __future__ import annotations

from datetime import MAXYEAR, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.fast_values import Record
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.times.milliseconds import utc_datetime
from echomq.timetables.cron_matching import CronLine
from echomq.timetables.exclusions import exclusions
from echomq.timetables.in_words import exclusion_words, line_words, period_words, span_words
from echomq.timetables.next_run import CronSlots, ParsedLine, PeriodSlots, parsed_lines
from echomq.timetables.time_zones import offsets_of, zone
from echomq.timetables.wall_clock import DAY, SEARCH_DAYS, first_reading, instant_of, next_clock_change, offset_at

_LOOK_BACK_MS: Final = 3_600_000


class Timetable(Record, frozen=True):
    """A schedule's scheduled times (slots) in Unix ms, ignoring its start, end and jitter.

    The fields are those of `ScheduleDefinition`.

    Raises `InvalidInputError` if `line` or `exclude` is invalid, or this host lacks the time zone.
    """

    line: str = ""
    tz: str = ""
    exclude: str = ""
    every_ms: int | None = None
    base_ms: int = 0

    def __post_init__(self) -> None:
        if self.every_ms is None:
            parsed_lines(self.line)
        if self.exclude:
            exclusions(self.exclude)
        if self.tz:
            zone(self.tz)

    @staticmethod
    def of(definition: ScheduleDefinition, slot_ms: int = 0) -> Timetable:
        """Return a schedule's timetable. A period without an anchor is counted from `slot_ms`."""
        if definition.every_ms is None:
            return Timetable(definition.line, definition.tz, definition.exclude)
        base_ms = slot_ms if definition.anchor_ms is None else definition.anchor_ms
        return Timetable("", definition.tz, definition.exclude, definition.every_ms, base_ms)

    @property
    def zone(self) -> tzinfo:
        return zone(self.tz or "UTC")

    @property
    def is_plainly_empty(self) -> bool:
        """Whether the exclusions obviously rule out every scheduled time. This saves `after` a fifty-year search."""
        return bool(self.exclude and self._lines) and all(
            isinstance(line, CronLine) and exclusions(self.exclude).cover(line) for line in self._lines
        )

    def after(self, at_ms: int) -> int | None:
        """Return the first slot after `at_ms`, or None if there is none within fifty years."""
        slot_ms = self._slots.after(at_ms)
        return self._skip_exclusions(slot_ms) if self.exclude and slot_ms is not None else slot_ms

    def before(self, at_ms: int) -> int:
        """Return the last slot before `at_ms`, or `at_ms` itself if there is none since 1970."""
        if self.every_ms is None or self.exclude:
            return _slot_before(self, at_ms)
        slot_ms = at_ms - 1 - (at_ms - 1 - self.base_ms) % self.every_ms
        return slot_ms if slot_ms > 0 else at_ms

    def is_slot(self, at_ms: int) -> bool:
        return self._slots.after(at_ms - 1) == at_ms and self.first_allowed(at_ms) == at_ms

    def first_allowed(self, at_ms: int) -> int | None:
        """Return the first instant at or after `at_ms` that is not excluded, whether or not it is a slot."""
        if not self.exclude:
            return at_ms
        at = _first_allowed(self.exclude, self.zone, at_ms // 1_000)
        return None if at is None else max(at_ms, at * 1_000)

    def local_datetime(self, at_ms: int) -> datetime:
        """Return an instant as a local datetime, with a fixed UTC offset so that it compares as an instant."""
        at = utc_datetime(at_ms)
        if self.zone is at.tzinfo or at.year == MAXYEAR:
            return at
        local = at.astimezone(self.zone)
        return at.astimezone(timezone(local.utcoffset() or timedelta(0), local.tzname() or self.tz))

    def shortest_ms(self) -> int:
        """Return the shortest gap between two slots, ignoring clock changes and exclusions."""
        return self._slots.shortest_ms()

    def same_times(self, other: Timetable) -> bool:
        """Return whether both timetables have the same times, however they are spelled. Exclusions are ignored."""
        if self.every_ms != other.every_ms:
            return False
        if self.every_ms is not None:
            return (self.base_ms - other.base_ms) % self.every_ms == 0
        return (self.line, self.tz) == (other.line, other.tz) or self._meaning == other._meaning

    @property
    def _meaning(self) -> object:
        offsets = offsets_of(self.zone)
        return offsets, {(line.meaning, line.follows_clock and len(offsets) > 1) for line in self._lines}

    @property
    def _lines(self) -> tuple[ParsedLine, ...]:
        return parsed_lines(self.line) if self.every_ms is None else ()

    @property
    def _slots(self) -> PeriodSlots | CronSlots:
        return CronSlots(self.line, self.zone) if self.every_ms is None else PeriodSlots(self.every_ms, self.base_ms)

    def _skip_exclusions(self, first_ms: int) -> int | None:
        """Return the first slot that is not excluded, starting with the slot `first_ms`.

        The scheduled times can keep landing on excluded times for months. To save work, the search skips a day if it
        has already found nothing on another day with the same scheduled times and the same exclusions.
        """
        slots, tz, excluded = self._slots, self.zone, exclusions(self.exclude)
        searched: dict[int, list[object]] = {}
        slot_ms: int | None = first_ms
        last_day = None
        while slot_ms is not None and slot_ms < first_ms + SEARCH_DAYS * DAY * 1_000:
            allowed_ms = self.first_allowed(slot_ms)
            if allowed_ms is None or allowed_ms == slot_ms:
                return allowed_ms
            at = slot_ms // 1_000
            day, time_ms = divmod(slot_ms + offset_at(tz, at) * 1_000, DAY * 1_000)
            if day != last_day and not excluded.is_day_off(day):
                changed = next_clock_change(tz, at - DAY, at + DAY)
                change = changed and (changed - at, offset_at(tz, changed) - offset_at(tz, changed - 1))
                kind = change, excluded.lines_on(day), [line.times_on(day) for line in self._lines]
                if kind in searched.setdefault(time_ms, []):
                    allowed_ms = max(allowed_ms, instant_of(tz, (day + 1) * DAY) * 1_000)
                else:
                    searched[time_ms].append(kind)
            slot_ms, last_day = slots.after(allowed_ms - 1), day
        return None


@lru_cache(maxsize=256)
def _slot_before(table: Timetable, at_ms: int) -> int:
    """Find the last slot before `at_ms` by stepping back in doubling steps, and then bisecting.

    Cached, because many schedules share a line and a slot.
    """

    def first_after(after_ms: int) -> int:
        return min(table.after(max(after_ms, 0)) or at_ms, at_ms)

    step_ms = table.every_ms or _LOOK_BACK_MS
    while (found_ms := first_after(at_ms - step_ms - 1)) == at_ms:
        if step_ms > at_ms:
            return at_ms
        step_ms *= 2
    latest_ms = at_ms - 1  # the wanted slot is between `found_ms` and `latest_ms`
    while (following_ms := first_after(found_ms)) < at_ms:
        middle_ms = (following_ms + latest_ms) // 2
        later_ms = first_after(middle_ms)
        found_ms, latest_ms = (later_ms, latest_ms) if later_ms < at_ms else (following_ms, middle_ms)
    return found_ms


@lru_cache(maxsize=4_096)
def _first_allowed(exclude: str, tz: tzinfo, at: int) -> int | None:
    """Return the first second that is not excluded. Cached, because many schedules share exclusions and slots."""
    try:
        return first_reading(tz, at, exclusions(exclude).first_allowed)
    except OverflowError, ValueError:
        return None  # the result would be after the year 9999


def is_readable(definition: ScheduleDefinition) -> bool:
    """Return whether a schedule's lines and exclusions are valid, whatever its zone."""
    try:
        Timetable(definition.line, "", definition.exclude, definition.every_ms)
    except InvalidInputError:
        return False
    return True


def describe(definition: ScheduleDefinition) -> str:
    """Describe in words when a schedule runs. This needs no time zone data, and also accepts invalid lines."""
    if not is_readable(definition):
        return f"Unreadable: {definition.line or definition.exclude!r:.200}"
    if definition.every_ms is None:
        words = line_words(definition.line)
    elif definition.after_end:
        words = f"{span_words(definition.every_ms)} after the last run has ended"
    else:
        words = period_words(definition.every_ms)
    if definition.exclude:
        words += f", except {exclusion_words(definition.exclude)}"
    return words[0].upper() + words[1:] + (f" ({definition.tz})" if definition.tz else "")
