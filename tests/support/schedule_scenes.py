"""Helpers that store, read and fire a scene's schedule `n`, one verb at a time."""

from __future__ import annotations

from typing import Any

from echomq import EchoMQ
from echomq.protocol.call import Call
from echomq.protocol.keys import keys
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleRecord, ScheduleRecords
from echomq.protocol.verbs import cron, jobs
from echomq.protocol.verbs.cron import CronFired, Occurrence
from support.call_runner import Scene
from support.servers import wait_until

HOUR = 3_600_000
LINE = ScheduleDefinition(b"t", line="0 * * * *", tz="UTC")


def look(scene: Scene, name: str = "n") -> ScheduleRecords:
    return scene.run(cron.look(scene.queue, name))


def entry(scene: Scene, name: str = "n") -> ScheduleRecord:
    found = look(scene, name).entry
    assert found is not None
    return found


def put(scene: Scene, definition: ScheduleDefinition = LINE, *, late_ms: int = 10, **more: Any) -> int:
    """Store a schedule whose slot was `late_ms` ago, and return that slot."""
    slot = scene.now_ms() - late_ms
    call = cron.put(scene.queue, "n", definition, look(scene), slot_ms=slot, due_ms=slot, **more)
    assert scene.run(call) is True
    return slot


def occurrence(scene: Scene, slot: int, payload: bytes = b"p", due: int | None = None) -> Occurrence:
    return Occurrence(scene.mint(), slot, slot if due is None else due, payload)


def fire(scene: Scene, *slots: int, next_ms: int | None = None, read: ScheduleRecord | None = None) -> CronFired:
    following = scene.now_ms() + HOUR if next_ms is None else next_ms
    occurrences = tuple(occurrence(scene, slot) for slot in slots)
    return scene.run(
        cron.fire(scene.queue, read or entry(scene), occurrences, next_slot_ms=following, next_due_ms=following)
    )


def waiting(scene: Scene) -> int:
    return scene.run(jobs.pending_size(scene.queue))


def again(scene: Scene) -> int:
    """Make the schedule due again, and return the slot."""
    before = scene.now_ms()
    wait_until(lambda: scene.now_ms() > before)  # otherwise two calls could return the same slot
    slot = scene.now_ms() - 5
    scene.execute("ZADD", scene.keys.cron, "XX", slot, "n")
    return slot


def age_blockage(mq: EchoMQ, queue: str, name: str, *, minutes: int) -> None:
    """Wait until a job blocks a schedule, then move the start of the blockage `minutes` into the past."""
    words = ("XX", "INCR", -minutes * 60_000, name)
    wait_until(lambda: mq.run(Call("age", (keys(queue).metrics_blocked,), words, bool, command="ZADD")))
