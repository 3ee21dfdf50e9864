"""The parts of an audit that concern strays: jobs that are in no set, and schedules in no registry (protocol §12.1)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from echomq.identity.id_format import unix_ms
from echomq.protocol.call import Arg, Call, Plan
from echomq.protocol.keys import Keys, keys
from echomq.protocol.replies import as_blobs, as_int, as_list
from echomq.protocol.scripts import script
from echomq.protocol.verbs.audit_steps import as_text, batches

_SCHEDULES: Final = script("audit_schedules")
_LANES: Final = script("audit_stray_lanes")
_REQUEUE: Final = script("audit_requeue")

STRAY_JOB: Final = "stray:"
"""How `audit_ids.lua` begins the description of a stray job."""

_RECORDS: Final = (b"repeat:", b"cron:", b"plans:")


def stray_schedules(k: Keys, names: Iterable[bytes]) -> Plan[list[str]]:
    """Describe the stray schedules whose records are among these keys. Names omit the queue's prefix."""
    found: list[str] = []
    for records in batches(name for name in names if name.startswith(_RECORDS)):
        found += map(as_text, (yield Call("audit schedules", (k.pending,), tuple(records), as_list, _SCHEDULES)))
    return [f"stray schedule {name}: it cannot fire until it is registered again" for name in found]


def lanes_of(k: Keys, job_ids: Iterable[str]) -> Plan[set[bytes]]:
    """Return the lanes of these stray jobs, which need their limits and order again if `requeue` puts the jobs back."""
    found: set[bytes] = set()
    for batch in batches(job_ids):
        found.update((yield Call("audit lanes", (k.pending,), tuple(batch), as_blobs, _LANES, subject=k.queue)))
    return found


def requeue(queue: str, job_ids: Iterable[str], missing: int) -> Plan[int]:
    """Put stray jobs back into their sets, and return how many. The counts of their lanes must be mended afterwards.

    Then clear the count of missing jobs if it still equals `missing`, its value before the search for these jobs.
    """

    def call(*args: Arg) -> Call[int]:
        return Call("audit requeue", (keys(queue).pending,), args, as_int, _REQUEUE, subject=queue)

    added = 0
    for batch in batches(job_ids):
        added += yield call("", *(value for job_id in batch for value in (job_id, unix_ms(job_id))))
    yield call(missing)
    return added
