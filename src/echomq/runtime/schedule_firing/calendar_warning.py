"""Warns when a schedule's stored calendar of days off, which covers a limited period, is about to run out."""

from __future__ import annotations

from typing import Final

from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import log
from echomq.times.milliseconds import utc_datetime
from echomq.timetables.exclusions import last_calendar_day

_DAY_MS: Final = 86_400_000
_NOTICE_MS: Final = 100 * _DAY_MS
_MAX_WARNINGS_PER_DAY: Final = 20


class CalendarWarning:
    """Checks each schedule that fires, and warns at most once a day if its stored calendar will soon run out."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._day = 0
        self._warned: set[str] = set()

    def check(self, name: str, definition: ScheduleDefinition, now_ms: int) -> None:
        last_day = last_calendar_day(definition.exclude)
        soon_ms = now_ms + _NOTICE_MS
        if last_day is None or utc_datetime(min(soon_ms, definition.end_ms or soon_ms)).date() <= last_day:
            return
        if self._day != now_ms // _DAY_MS:
            self._day, self._warned = now_ms // _DAY_MS, set()
        if name not in self._warned and len(self._warned) < _MAX_WARNINGS_PER_DAY:
            self._warned.add(name)
            log.warning(
                "queue %s: the calendar of schedule %r was read only up to %s, so later days off will not be skipped: "
                "%s",
                self._queue,
                one_line(name),
                last_day,
                "restart a worker to read it again" if definition.owner else "register the schedule again",
            )
