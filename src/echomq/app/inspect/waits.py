"""The jobs that wait for a signal, a sleep's end or their children, counted by what they wait for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from echomq.app.inspect.overview import job_name
from echomq.app.inspect.searching.search import SCAN, Query, Search
from echomq.app.payload.memo_values import Signal
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.views import job_walk

KINDS: Final = ("signal", "sleep", "gather")


@dataclass(frozen=True, slots=True)
class WaitInfo:
    """The jobs of one queue and name that are in the same wait."""

    queue: str
    """The jobs' queue."""
    name: str | None
    """The jobs' name."""
    waits_for: str
    """The wait, such as `"signal:paid"`. Pass it to `mq.inspect.jobs()` to find the jobs."""
    count: int
    """The number of jobs."""
    at_least: bool
    """Whether there may be more jobs, because not all of the queue's scheduled jobs were scanned."""


def checked_wait(what: str, given: str | Signal[Any] | None) -> str | None:
    """Validate and return the `waits_for` filter of a `Query`: a kind of wait, or `kind:name`.

    Raises `InvalidInputError` for anything else.
    """
    if given is None:
        return None
    if isinstance(given, Signal):
        return f"signal:{given.name}"
    if isinstance(given, str):
        kind, colon, name = given.partition(":")
        if kind in KINDS and (name or not colon):
            return given
    raise InvalidInputError(
        f"{what} must be signal, sleep or gather, optionally with a name as in signal:paid, not {given!r:.200}"
    )


def waits(queues: Sequence[str], scan: int = SCAN) -> Plan[tuple[list[WaitInfo], list[str]]]:
    """Group jobs by their wait.

    Return the groups, largest first, and the queues that have more than `scan` scheduled jobs.
    """
    found: list[WaitInfo] = []
    unfinished: list[str] = []
    answers = yield from together(or_refusal(one(job_walk.may_have_jobs(queue, "scheduled"))) for queue in queues)
    for queue in (queue for queue, answer in zip(queues, answers, strict=True) if answer):
        # Start with the jobs that have the latest due times. Otherwise the many retries after an outage, which are due
        # soon, would use up the scan limit.
        search = Search([queue], Query(("scheduled",), reverse=True))
        jobs = yield from or_refusal(search.take(scan=scan))
        if isinstance(jobs, ServerError):
            if len(queues) == 1:
                raise jobs
            continue
        if more := search.next is not None:
            unfinished.append(queue)
        counts = Counter((job_name(job), job.waits) for job in jobs if job.waits)
        found += (WaitInfo(queue, name, entry, count, more) for (name, entry), count in counts.items())
    return sorted(found, key=lambda group: (-group.count, group.waits_for)), unfinished


def by_kind(groups: Iterable[WaitInfo]) -> dict[str, Counter[str]]:
    """Count the jobs by the kind of their wait, and then by its name. A kind without jobs is left out."""
    kinds: dict[str, Counter[str]] = {}
    for group in groups:
        kind, _, name = group.waits_for.partition(":")
        kinds.setdefault(kind, Counter())[name] += group.count
    return {kind: kinds[kind] for kind in KINDS if kind in kinds}
