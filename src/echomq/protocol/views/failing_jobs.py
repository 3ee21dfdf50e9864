"""Read which of a queue's jobs have failed and are still being retried, or have just died (protocol §2)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int, as_list, text_of
from echomq.protocol.scripts import script
from echomq.protocol.views import job_view
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.queue_view import number

MOST: Final = 200
"""How many failing jobs a queue keeps track of. `record_failing.lua` has the same number."""
MOST_DEATHS: Final = 10_000
"""How many recent deaths a queue keeps track of. `count_death.lua` has the same number."""

_VIEW_FAILING = script("view_failing")


@dataclass(frozen=True, slots=True)
class FailingJobs:
    """The number of failing jobs (a lower bound if `at_least`), and the job that has failed most often."""

    jobs: int = 0
    at_least: bool = False
    worst: JobView | None = None


def _by_failures(reply: Reply) -> tuple[str, ...]:
    items = as_list(reply)
    failures = {text_of(job): count for job, n in zip(items[::2], items[1::2], strict=True) if (count := number(n))}
    return tuple(sorted(failures, key=lambda job: -failures[job]))


def ids(queue: str) -> Call[tuple[str, ...]]:
    """List up to `MOST` failing jobs, those with the most failures first."""
    key = keys(queue).metrics_failing
    return Call("survey failing", (key,), (MOST,), _by_failures, _VIEW_FAILING, subject=queue)


def summary(queue: str, entries: int) -> Plan[FailingJobs]:
    """Count the failing jobs, given the queue's `QueueView.failing_entries`."""
    found: tuple[str, ...] = (yield ids(queue)) if entries else ()
    if not found:
        return FailingJobs()
    worst: JobView = (yield job_view.jobs(queue, found[:1]))[0]
    return FailingJobs(len(found), entries >= MOST, worst if worst.failures else None)


def died_after(queue: str, at_ms: int) -> Call[int]:
    """Count the dead jobs that died after `at_ms`, except cancelled ones. `at_ms` must be in the last five minutes."""
    key = keys(queue).metrics_died
    return Call("survey deaths", (key,), (f"({at_ms}", "+inf"), as_int, command="ZCOUNT", subject=queue)
