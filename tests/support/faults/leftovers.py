"""Reads what a run has left on the server."""

from __future__ import annotations

import re

from echomq.protocol.keys import keys
from support.invariants import check_queue_invariants, queues_on
from support.known_keys import strays
from support.raw import RawClient

JobKey = tuple[str, str]
"""A job's queue and id."""

_ROW = re.compile(r"emq:\{(\w+)\}:job:(JOB\w{11})")
_WORK_TO_DO = re.compile(r"emq:\{\w+\}:(owed|flow:outbox|flow:adding|flow:backup)")
_PERMANENT = re.compile(
    r"\{emq\}:.*|emq:\{\w+\}:(meta|wake|dead|schedule|declared|turn|workers.*|metrics:.*|(cron|repeat|plans)(:.*)?"
    r"|withdrawn(:scan)?)"
)
"""The keys that need no expiry, because their number does not grow with the number of jobs."""


def _all_keys(client: RawClient) -> list[str]:
    return sorted(key.decode() for key in client.execute("KEYS", "*"))


def unfinished(client: RawClient, other_job: JobKey | None) -> list[str]:
    """Return the jobs that are not dead, and the lists of work that is still to be done."""
    found = []
    for key in _all_keys(client):
        if _WORK_TO_DO.fullmatch(key):
            found.append(f"{key} is not empty")
        elif (row := _ROW.fullmatch(key)) and row.groups() != other_job:
            state = (client.execute("HGET", key, "state") or b"without a state").decode()
            if state != "dead":
                found.append(f"{key} is {state}")
    return found


def gathering(client: RawClient) -> list[JobKey]:
    """Return the jobs that wait in a `gather`."""
    rows = filter(None, map(_ROW.fullmatch, _all_keys(client)))
    return [row.groups() for row in rows if (client.execute("HGET", row[0], "waits") or b"").startswith(b"gather:")]


def dead_jobs(client: RawClient) -> dict[JobKey, str]:
    """Return the first line of each dead job's error."""
    found = {}
    for queue in sorted(queues_on(client)):
        for job_id in map(bytes.decode, client.execute("ZRANGE", keys(queue).dead, 0, -1)):
            error = client.execute("HGET", keys(queue).job(job_id), "last_error") or b""
            found[queue, job_id] = error.decode().partition("\n")[0]
    return found


def job_contents(client: RawClient, queue: str, job_id: str) -> list[object]:
    k = keys(queue)
    reads = [("HGETALL", k.job(job_id)), ("GET", k.subkey(job_id, "result")), ("ZSCORE", k.schedule, job_id)]
    return client.execute_all(reads)


def breaches(client: RawClient) -> list[str]:
    """Run the checks that follow every test, and return the violations."""
    queues = sorted(queues_on(client))
    return strays(client) + [breach for queue in queues for breach in check_queue_invariants(client, queue)]


def leaked_keys(client: RawClient) -> list[str]:
    """Return the keys that never expire and belong to no existing job."""
    names = [key for key in _all_keys(client) if not _PERMANENT.fullmatch(key)]
    rows = tuple(key for key in names if _ROW.fullmatch(key))
    expiries = client.execute_all(("PTTL", key) for key in names)
    return [key for key, ttl in zip(names, expiries, strict=True) if ttl == -1 and not key.startswith(rows)]
