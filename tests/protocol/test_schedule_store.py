"""A store shows schedules on a test's clock, and keeps them on the server's (protocol §4)."""

from __future__ import annotations

from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.schedule_store import ScheduleStore
from support.call_runner import Scene

HOUR = 3_600_000


def test_clock_offset_applies_to_stored_schedule_times_except_slot_ms(scene: Scene) -> None:
    store, at_ms = ScheduleStore(scene.queue, lambda: HOUR), 5 * HOUR
    definition = ScheduleDefinition(b"t", every_ms=HOUR, after_end=True)
    state = {"since_ms": str(at_ms), "ended_ms": str(at_ms)}
    records = scene.run(store.look("n"))
    assert scene.run(store.put("n", definition, records, slot_ms=at_ms, due_ms=at_ms, paused=False, state=state))
    for reader, ms in ((store, at_ms), (ScheduleStore(scene.queue), at_ms - HOUR)):
        entry = scene.run(reader.look("n")).entry
        assert entry is not None
        history = entry.history
        assert (history.slot_ms, entry.next_ms, history.since_ms, history.ended_ms) == (at_ms, ms, ms, ms)
