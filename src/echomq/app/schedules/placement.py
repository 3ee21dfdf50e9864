"""Keeps a registered schedule in the queue of its job, unless `options(queue=...)` has placed it (protocol §9).

Two queues may be on two servers, so a move is not atomic: the schedule is copied first and deleted last. The copy
names the old queue. So the next registration deletes what a crash has left there, or what older code has stored again.

For the schedules that are declared in code, see `worker/declared_schedules/schedule_handover.py`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from echomq.app.client.client import Client
from echomq.app.payload.encoding import name_in
from echomq.protocol.call import Call, Plan
from echomq.protocol.keys import keys
from echomq.protocol.schedule_records import ScheduleKind, ScheduleRecords
from echomq.protocol.stored_schedules import HISTORY_FIELDS, SchedulePlace, StoredSchedule, read
from echomq.protocol.verbs import cron
from echomq.wire.call_kinds import ADVISORY_READ

log: Final = logging.getLogger("echomq")

_HOLD_MS: Final = 10_000
"""How long the old queue is kept from firing a schedule that is being moved. After a crash, the run is this late."""

_Found = dict[str, StoredSchedule | None]


@dataclass(slots=True)
class Placement:
    """Where one schedule of a job belongs. `is_chosen` is true if `options(queue=...)` has named its queue."""

    mq: Client
    job: str
    place: SchedulePlace
    is_chosen: bool
    has_moved: bool = False
    _origins: frozenset[str] = frozenset()
    """The other queues that had the schedule, or may have. A later registration looks there again."""

    def settle(self, own: ScheduleRecords) -> Plan[dict[str, str] | None]:
        """Take the next step in moving the schedule here, and return None so that the caller reads it again.

        If there is no step left, return the fields that the schedule's record still lacks.
        """
        stored = own.entry.history.internal_placed_from if own.entry else ""
        if self.is_chosen or stored == self.place.queue:
            wanted = self.place.queue if self.is_chosen else ""
            return {} if stored == wanted else {"placed_from": wanted}
        if own.entry and not stored:
            return {}
        found = yield from self.elsewhere(stored.split())
        self._origins = self._origins.union(found, stored.split())
        fields = {} if own.entry else {"placed_from": " ".join(sorted(self._origins))}
        old = next(filter(None, found.values()), None)
        if old is None:
            return fields
        if own.entry is None:
            if (yield from _hold(old)):
                yield _copy(old, self.place, own, fields)
        elif (yield cron.cancel(*old.place)):
            self.has_moved = True
            log.info("moved the schedule %s to queue %s, where its job is", old.place, self.place.queue)
        return None

    def elsewhere(self, among: Collection[str] = ()) -> Plan[_Found]:
        """Return the schedule from each of the app's other queues that has it, or None if that is uncertain.

        If `among` has any queues, only those are searched.
        """
        queues = [queue for queue in self.mq.scope()[1] if queue != self.place.queue and queue in (among or (queue,))]
        checks = [_exists(queue, self.place.name) for queue in queues]
        found: _Found = {}
        for queue, answer in zip(queues, (yield checks) if checks else (), strict=True):
            stored = (yield read(SchedulePlace(queue, self.place.name))) if answer is True else None
            if answer is not False and (stored is None or self._follows_job(stored)):
                found[queue] = stored
        return found

    def _follows_job(self, stored: StoredSchedule) -> bool:
        if (definition := stored.record.definition) is None or stored.owner:
            return False
        job = self.mq.internal_main_name(name_in(definition.template, len(definition.template)) or "")
        return job == self.job and stored.record.history.internal_placed_from != stored.place.queue


def _exists(queue: str, name: str) -> Call[bool]:
    """Whether a queue has a schedule of this name. This costs far less than a read, and doesn't wait in an outage."""
    records = tuple(f"{getattr(keys(queue), kind)}:{name}" for kind in ScheduleKind)
    return Call(ADVISORY_READ, records, (), bool, command="EXISTS", subject=name)


def _hold(old: StoredSchedule) -> Plan[bool]:
    """Postpone a run that is nearly due, or both queues could fire it. Return False if the schedule has changed."""
    record, until_ms = old.record, old.now_ms + _HOLD_MS
    if record.next_ms is None or record.next_ms >= until_ms:
        return True
    records = ScheduleRecords(old.now_ms, *((record, None) if record.kind is ScheduleKind.REPEAT else (None, record)))
    kept = {name: old.text(name) for name in ("waits_for", "slot_offset")}
    return bool((yield _put(old, old.place, records, until_ms, kept)))


def _copy(old: StoredSchedule, place: SchedulePlace, own: ScheduleRecords, fields: dict[str, str]) -> Call[bool]:
    """Create the schedule in its new queue. The ids of its runs stay behind, because no script there can read them."""
    state, due_ms = {name: old.text(name) for name in HISTORY_FIELDS} | fields, old.record.next_ms
    if old.text("waits_for") and old.text("after_end"):
        state["ended_ms"], due_ms = str(old.now_ms), old.now_ms + int(old.text("every_ms"))
    return _put(old, place, own, due_ms, state)


def _put(
    old: StoredSchedule, place: SchedulePlace, records: ScheduleRecords, due_ms: int | None, state: dict[str, str]
) -> Call[bool]:
    definition, history = old.record.definition, old.record.history
    assert definition is not None
    return cron.put(
        *place, definition, records, slot_ms=history.slot_ms, due_ms=due_ms, paused=history.paused, state=state
    )
