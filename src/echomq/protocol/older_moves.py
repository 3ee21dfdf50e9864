"""Finishes moving the schedules that older workers began to move to another queue or name (protocol §9).

Older workers don't keep the original record: they pause it, copy it, delete it and resume the copy. They keep a backup
in the copy's `replaces` field.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Annotated

import msgspec

from echomq.protocol.call import Call, Plan
from echomq.protocol.schedule_records import ScheduleKind
from echomq.protocol.stored_schedules import Rest, SchedulePlace, StoredSchedule, delete, linked, read, update, write
from echomq.protocol.verbs.cron import NEVER


class _Move(msgspec.Struct, frozen=True):
    source: SchedulePlace
    target: SchedulePlace
    next_ms: Annotated[int, msgspec.Meta(ge=0)] | None
    paused: bool


class _Backup(msgspec.Struct, frozen=True):
    kind: ScheduleKind
    next_ms: Annotated[int, msgspec.Meta(ge=0)] | None
    fields: dict[bytes, bytes]


def replaced_by(stored: StoredSchedule) -> dict[SchedulePlace, _Backup | None]:
    """Return the schedules that `stored` replaced, each with the backup that an older worker kept of it.

    The backup is None for a schedule that ran alongside `stored`.
    """
    return dict(stored.json("replaces", list[tuple[SchedulePlace, _Backup | None]]) or ())


def move_of(stored: StoredSchedule | None) -> _Move | None:
    """Return the unfinished move for which an older worker paused this schedule, if any."""
    return stored.json("moving", _Move) if stored and stored.record.history.paused else None


def convert(stored: StoredSchedule, wanted: Container[SchedulePlace]) -> Plan[bool]:
    """Do one step of converting a schedule that an older worker moved to another queue or name.

    If the move is unfinished, the step continues it. Otherwise the step recreates a replaced schedule that is in
    `wanted` from its backup, as an inactive (resting) schedule.

    Return False if there was nothing to do.
    """
    if move := move_of(stored):
        for _ in range(3):
            target, source, again = (yield read(move.target)), (yield read(move.source)), (yield read(move.target))
            # The move's source and target are read in separate calls. Take the next step only if the target did not
            # change in the meantime, so that the two reads are consistent.
            is_stable = (again and again.record.stamp) == (target and target.record.stamp)
            if is_stable and (step := _next_step(move, source, target)):
                yield step
        return True
    replaced = replaced_by(stored)
    for place, saved in replaced.items():
        if saved and place in wanted and place != stored.place:
            fields = _by_name(saved.fields) | {"rota": stored.text("rota")} | linked([stored.place])
            fields |= Rest.of(saved.fields, saved.next_ms).fields(saved.fields.get(b"owner", b""))
            yield write(place, "", saved.kind, NEVER, fields)
            # Remove the backup of the restored schedule, or else cancelling that schedule later would look like a move.
            others = [pair for pair in replaced.items() if pair[0] != place]
            yield update(stored, {"replaces": msgspec.json.encode(others)} | linked([place], stored))
            return True
    return False


def _next_step(move: _Move, source: StoredSchedule | None, target: StoredSchedule | None) -> Call[bool] | None:
    if source and move_of(source) == move:
        if target is None:
            copy = _by_name(source.fields) | {"last_id": "", "earlier_ids": "", "former_id": "", "other_ids": ""}
            return write(move.target, "", source.record.kind, NEVER, copy)
        if move_of(target) in (None, move):
            return delete(source)
    elif target is None or move_of(target) != move:
        return None
    elif source is None:
        fields = {"moving": "", "paused": "1" if move.paused else ""}
        return update(target, fields, NEVER if move.next_ms is None else move.next_ms)
    # The source and the target both exist but belong to conflicting moves, so delete one of them. The choice is
    # deterministic, so that all workers keep the same schedule.
    return delete(
        min(
            source,
            target,
            key=lambda schedule: (not move_of(schedule), schedule.record.history.last_slot_ms or 0, schedule.place),
        )
    )


def _by_name(fields: dict[bytes, bytes]) -> dict[str, str | bytes]:
    return {name.decode("utf-8", "replace"): value for name, value in fields.items()}
