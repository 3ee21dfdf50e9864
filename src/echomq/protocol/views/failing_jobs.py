"""Read which of a queue's jobs have failed and are still being retried, or have just died (protocol §2)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int, as_list, text_of
from echomq.protocol.scripts import script
from echomq.protocol.views import job_view
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.queue_view import QueueView, number

MOST: Final = 200
"""How many failing jobs a queue keeps track of. `record_failing.lua` and `view_queue.lua` have the same number."""
MOST_DEATHS: Final = 10_000
"""How many recent deaths a queue keeps track of. `count_death.lua` has the same number."""

_VIEW_FAILING = script("view_failing")


@dataclass(frozen=True, slots=True)
class FailingJobs:
    """The number of failing jobs (a lower bound if `at_least`), and the job that has failed most often."""

    jobs: int = 0
    at_least: bool = False
    worst: JobView | None = None

    def __bool__(self) -> bool:
        """Whether any job may be retrying."""
        return self.jobs > 0 or self.at_least


def _failures(reply: Reply) -> dict[str, int]:
    items = as_list(reply)
    return {text_of(job): count for job, n in zip(items[::2], items[1::2], strict=True) if (count := number(n))}


def tracked(queue: str) -> Call[dict[str, int]]:
    """Return the number of failures, by id, of the up to `MOST` failing jobs that the queue keeps track of."""
    key = keys(queue).metrics_failing
    return Call("survey failing", (key,), (MOST,), _failures, _VIEW_FAILING, subject=queue)


def is_retrying(queue: str, job_id: str) -> Call[bool]:
    """Whether the job is not dead, and has failed since it last began a wait, as in `view_jobs_after.lua`."""

    def decode(reply: Reply) -> bool:
        state, failures, recovered, waits = as_list(reply)
        return state != b"dead" and failures not in (None, recovered) and waits is None

    row, fields = keys(queue).job(job_id), ("state", "failures", "recovered", "waits")
    return Call("survey job", (row,), fields, decode, command="HMGET", subject=job_id)


def summary(queue: str, seen: QueueView, lanes_due_ms: Iterable[int | None]) -> Plan[FailingJobs]:
    """Count the failing jobs without scanning. `lanes_due_ms` are the earliest due times of the jobs in lanes.

    The count is a lower bound while any waiting job is due early enough to be one that the queue has stopped tracking.
    """
    found: dict[str, int] = (yield tracked(queue)) if seen.failing_entries else {}
    due_times, dropped_ms = (seen.schedule_head_ms, seen.oldest_due_ms, *lanes_due_ms), seen.failing_dropped_ms
    at_least = dropped_ms is not None and any(due_ms is not None and due_ms <= dropped_ms for due_ms in due_times)
    if not found:
        return FailingJobs(0, at_least)
    worst: JobView = (yield job_view.jobs(queue, [max(found, key=found.__getitem__)]))[0]
    return FailingJobs(len(found), at_least or len(found) >= MOST, worst if worst.failures else None)


def died_after(queue: str, at_ms: int) -> Call[int]:
    """Count the dead jobs that died after `at_ms`, except cancelled ones. `at_ms` must be in the last five minutes."""
    key = keys(queue).metrics_died
    return Call("survey deaths", (key,), (f"({at_ms}", "+inf"), as_int, command="ZCOUNT", subject=queue)
