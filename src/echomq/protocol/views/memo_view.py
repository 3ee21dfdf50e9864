"""Read what a job that resumes has recorded (protocol §15)."""

from __future__ import annotations

from typing import NamedTuple

from echomq.identity.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.verbs.memo import FIELD_PREFIX, OWN_PREFIX, read_in_steps, split_type
from echomq.protocol.views.job_details import JobDetails
from echomq.protocol.views.queue_view import number


class Recorded(NamedTuple):
    """One entry of a memo."""

    at_ms: int | None
    kind: str
    name: str
    value: bytes

    @property
    def is_users(self) -> bool:
        """Whether its value is the user's, and stored like a result."""
        return self.kind in ("step", "cursor") or (self.kind == "signal" and bool(self.value))

    @property
    def remark(self) -> str:
        """What there is to say of an entry without a value of the user's."""
        if self.kind == "gather":
            return f"sent {counted(len(self.value.split()), 'job')}"
        return "timed out" if self.kind == "signal" else "ended"


def recorded(seen: JobDetails) -> Plan[list[Recorded]]:
    """Return a job's entries, oldest first."""
    names, job = keys(seen.job.queue), seen.job
    key = names.subkey(job.id, "info") if job.state is State.COMPLETED else names.job(job.id)
    fields = [each for each in seen.memo_fields if not each.startswith(FIELD_PREFIX + OWN_PREFIX)]
    found: list[Recorded] = []
    for field, stored in (yield from read_in_steps(key, fields)).items():
        kind, _, name = field.removeprefix(FIELD_PREFIX).partition(":")
        if kind == "timeout":
            kind, name = "signal", name.rpartition(":")[0]
        at, _, value = stored.partition(b" ")
        found.append(Recorded(number(at), kind, name, split_type(value)[1]))
    return sorted(found, key=lambda each: each.at_ms or 0)
