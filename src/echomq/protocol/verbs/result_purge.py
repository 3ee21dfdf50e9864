"""Find and delete the stored results of completed jobs (protocol §7). To read results, see `results.py`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from echomq.protocol import key_search
from echomq.protocol.call import Call, Plan
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int
from echomq.protocol.scripts import script

_KEYS_PER_CALL: Final = 100

_PURGE_RESULTS: Final = script("purge_results")
_PURGE_OWN_IDS: Final = script("purge_own_ids")


def ids_with_results(queues: Collection[str]) -> Plan[list[tuple[str, str]]]:
    """Return the queue and id of every job that has a result, and of every finished parent that still has subkeys.

    No set lists these, so this scans the keyspace.
    """
    found = yield from _ids_with(queues, "result")
    parents = list((yield from _ids_with(queues, "dependencies")) - found)
    rows = yield [Call("survey job", (keys(queue).job(id_),), (), as_int, command="EXISTS") for queue, id_ in parents]
    return [*found, *(parent for parent, has_row in zip(parents, rows, strict=True) if has_row != 1)]


def _ids_with(queues: Collection[str], subkey: str) -> Plan[set[tuple[str, str]]]:
    found = yield from key_search.find(queues, f"job:*:{subkey}")
    return {(queue, name.split(b":")[-2].decode(errors="replace")) for queue, names in found.items() for name in names}


def purge(ids: Mapping[str, Sequence[str]]) -> Plan[int]:
    """Delete the results of these jobs, given by queue, and return how many were deleted."""
    deleted = 0
    for queue, job_ids in ids.items():
        for start in range(0, len(job_ids), _KEYS_PER_CALL):
            deleted += yield purge_results(queue, job_ids[start : start + _KEYS_PER_CALL])
    # A result doesn't name its job's own id, so the keys of own ids have to be found by another scan.
    for queue, names in (yield from key_search.find(ids, "id:*")).items():
        own_ids = [name.partition(b"}:id:")[2].decode(errors="replace") for name in names]
        for start in range(0, len(own_ids), _KEYS_PER_CALL):
            yield purge_own_ids(queue, own_ids[start : start + _KEYS_PER_CALL])
    return deleted


def purge_results(queue: str, ids: Sequence[str]) -> Call[int]:
    """Delete the results of those of the jobs that have completed, and return how many were deleted."""
    return Call("purge results", (keys(queue).completed,), tuple(ids), as_int, _PURGE_RESULTS, subject=queue)


def forget(queue: str, job_id: str) -> Call[bool]:
    """Like `purge_results`, for one job. Return whether anything was deleted."""
    return Call("forget job", (keys(queue).completed,), (job_id,), bool, _PURGE_RESULTS, subject=job_id)


def purge_own_ids(queue: str, own_ids: Sequence[str]) -> Call[int]:
    """Delete the keys of those of the own ids that are free, and return how many were deleted."""
    return Call("purge own ids", (keys(queue).completed,), tuple(own_ids), as_int, _PURGE_OWN_IDS, subject=queue)
