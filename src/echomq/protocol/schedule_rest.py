"""The fields of a resting schedule, and of its links to the others of its job (protocol §9, ours).

A resting record has no `owner`, so that older workers take it for none of theirs, and move the running one instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Final

import msgspec

from echomq.protocol.stored_schedules import SchedulePlace, StoredSchedule

_MOST_LINKS: Final = 8


class Rest(msgspec.Struct, frozen=True):
    """What a schedule needs to continue, and when it began to rest."""

    since_ms: int = 0
    next_ms: Annotated[int, msgspec.Meta(ge=0)] | None = None
    slot_ms: str = ""
    waits_for: str = ""
    paused: bool = False


def resting(fields: Mapping[bytes, bytes], rest: Rest) -> dict[str, str | bytes]:
    """Return what to write to let a record rest. Whatever could make it due is put aside."""
    slot, awaited = (fields.get(name, b"").decode("utf-8", "replace") for name in (b"slot_ms", b"waits_for"))
    kept = msgspec.json.encode(Rest(rest.since_ms, rest.next_ms, slot, awaited, b"paused" in fields))
    owner = fields.get(b"owner") or fields.get(b"resting", b"")
    return {"resting": owner, "rest": kept, "owner": "", "slot_ms": "", "waits_for": "", "waiting": ""}


def rest_of(stored: StoredSchedule) -> Rest:
    """Return what a resting schedule has put aside, or a running one would."""
    if stored.rests:
        return stored.json("rest", Rest) or Rest()
    record = stored.record
    return Rest(stored.now_ms, record.next_ms, stored.text("slot_ms"), record.history.waits_for, record.history.paused)


def links_of(stored: StoredSchedule) -> list[SchedulePlace]:
    """Return the places that a schedule has come from or gone to, the latest first."""
    return stored.json("linked", list[SchedulePlace]) or []


def linked(places: Iterable[SchedulePlace], stored: StoredSchedule | None = None) -> dict[str, str | bytes]:
    """Return the field that links a schedule with `places`, besides those that `stored` has."""
    links = dict.fromkeys([*places, *(links_of(stored) if stored else ())])
    return {"linked": msgspec.json.encode(list(links)[:_MOST_LINKS])}
