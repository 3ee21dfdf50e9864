"""Read the steps, waits and signals that a resumable job has recorded in its memo (protocol §15)."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.verbs.memo import FIELD_PREFIX, OWN_PREFIX, read_in_steps, split_type
from echomq.protocol.views.job_details import JobDetails
from echomq.protocol.views.queue_view import number

_EVENT: Final = re.compile(r"([DRW])([0-9a-z]{1,12})")


class Recorded(NamedTuple):
    """One entry of a memo."""

    at_ms: int | None
    kind: str
    name: str
    value: bytes
    took_ms: int | None = None
    """How long a step took. None for other entries, and for steps recorded by workers before version 0.4."""

    @property
    def is_users(self) -> bool:
        """Whether the entry's value comes from user code, and so is encoded like a result."""
        return self.kind in ("step", "cursor") or (self.kind == "signal" and bool(self.value))

    @property
    def is_timeout(self) -> bool:
        """Whether the entry records a wait for a signal that timed out."""
        return self.kind == "signal" and not self.value

    @property
    def remark(self) -> str:
        """The text to display for an entry that has no user value."""
        if self.kind == "gather":
            return f"sent {counted(len(self.value.split()), 'job')}"
        return "timed out" if self.is_timeout else "ended"


def recorded(seen: JobDetails) -> Plan[list[Recorded]]:
    """Return a job's memo entries, oldest first."""
    names, job = keys(seen.job.queue), seen.job
    key = names.subkey(job.id, "info") if job.state is State.COMPLETED else names.job(job.id)
    fields = [field for field in seen.memo_fields if not field.startswith(FIELD_PREFIX + OWN_PREFIX)]
    found: list[tuple[tuple[int, int], Recorded]] = []
    for field, stored in (yield from read_in_steps(key, fields)).items():
        kind, _, name = field.removeprefix(FIELD_PREFIX).partition(":")
        if kind == "timeout":
            kind, name = "signal", name.rpartition(":")[0]
        stamp, _, value = stored.partition(b" ")
        at_ms, took_ms, order = map(number, (stamp + b"--").split(b"-")[:3])
        found.append(((at_ms or 0, order or 0), Recorded(at_ms, kind, name, split_type(value)[1], took_ms)))
    return [entry for _, entry in sorted(found, key=lambda pair: pair[0])]


def run_times(seen: JobDetails) -> list[tuple[str, int]]:
    """Return the history of a job that resumes as (event, time) pairs, oldest first.

    The event is "D" when the job became due, "R" when a run began, and "W" when a wait began.
    """
    last, _, text = seen.row["runs"].text.partition(" ") if "runs" in seen.row else ("", "", "")
    found: list[tuple[str, int]] = []
    if (at_ms := number(last.encode())) is not None:
        for letter, since_previous in reversed(_EVENT.findall(text)):
            found.append((letter, at_ms))
            at_ms -= int(since_previous, 36)
    return found[::-1]
