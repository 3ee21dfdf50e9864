"""Record which job a backfill has sent for each scheduled time, and read their states (protocol §2, `backfills`)."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import batched
from typing import Final, NamedTuple

from echomq.protocol.call import Call, Plan
from echomq.protocol.keys import keys
from echomq.protocol.replies import State, as_int, as_list, text_of
from echomq.protocol.scripts import script

_STEP: Final = 500
_RECORD: Final = script("backfill_record")
_VIEW: Final = script("view_backfills")


class BackfilledRun(NamedTuple):
    """A scheduled time and the latest job that was sent for it. The job is absent once its result has expired."""

    slot_ms: int
    id: str
    state: State


def add(queue: str, name: str, entries: tuple[str, ...]) -> Call[int]:
    """Append entries of the form `<slot_ms> <id>`."""
    return Call("record backfill", (keys(queue).backfills(name),), entries, as_int, _RECORD, subject=queue)


def record(queue: str, name: str, ids: Mapping[int, str]) -> Plan[None]:
    """Record the ids of a backfill's jobs, by scheduled time."""
    for some in batched(ids.items(), _STEP, strict=False):
        yield add(queue, name, tuple(f"{slot_ms} {job_id}" for slot_ms, job_id in some))


def runs(queue: str, name: str) -> Plan[list[BackfilledRun]]:
    """Read the latest job of each recorded time, in the order of those times."""
    key, found = (keys(queue).backfills(name),), list[BackfilledRun]()
    while batch := (yield Call("survey backfills", key, (len(found), _STEP), as_list, _VIEW, subject=queue)):
        entries = (text_of(entry).split() for entry in batch)
        found += (BackfilledRun(int(slot_ms), job_id, State(state)) for slot_ms, job_id, state in entries)
    return sorted({run.slot_ms: run for run in found}.values())
