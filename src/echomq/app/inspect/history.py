"""`JobHistory`: the rates, waiting times and run times of one queue and job name.

Workers write their tallies in batches, so a worker that crashes or loses its connection can leave out its last second
of runs. Jobs that died because they stalled, or because a child failed, are never counted.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.verbs import history as stored
from echomq.protocol.verbs.history import RINGS, Ring, Totals

Period: TypeAlias = Literal["hour", "day", "month"]

_ALL: Final = "(all)"
_NAMES_AT_ONCE: Final = 50


@dataclass(frozen=True, slots=True)
class HistoryPoint:
    """The runs that ended in one span of time. A duration is None if none was measured."""

    start: datetime
    """The start of the span, in UTC."""
    length: timedelta
    """The length of the span."""
    completed: int
    """The number of completed jobs."""
    failed: int
    """The number of failed attempts, including the last attempts of jobs that died."""
    dead: int
    """The number of failed attempts after which the job was dead."""
    rate: float
    """Completions per second."""
    mean_wait: timedelta | None
    """The mean time from a job's due time to its first start.

    It is based on a sample if a worker runs more than 8 jobs of one name per second.
    """
    max_wait: timedelta | None
    """The longest time from a job's due time to its first start."""
    mean_run: timedelta | None
    """The mean duration of the completed and failed runs."""
    max_run: timedelta | None
    """The longest duration of a completed or failed run."""


@dataclass(frozen=True, slots=True)
class JobHistory(HistoryPoint):
    """The runs of one queue and job name. The fields that it shares with `HistoryPoint` cover the whole period."""

    queue: str
    """The queue's name."""
    name: str
    """The job's name. It is `(unknown)` for names that the worker did not know, and `(all)` for a total."""
    points: tuple[HistoryPoint, ...]
    """One point for each minute, hour or UTC day of the period, oldest first."""


class Recorded(NamedTuple):
    """The job names that have a history in a queue, and the current time on the queue's server."""

    queue: str
    names: tuple[str, ...]
    now_ms: int


class Summary(NamedTuple):
    """The history of a queue's runs: the total over time, and each job name's sum for the whole period."""

    total: JobHistory
    by_name: dict[str, HistoryPoint]


def ring_of(option: str, period: str) -> Ring:
    """Validate the name of a period."""
    if not isinstance(period, str) or period not in RINGS:
        raise InvalidInputError(f"{option} must be 'hour', 'day' or 'month', not {period!r:.200}")
    return RINGS[period]


def history(queues: Sequence[str], names: Sequence[str], ring: Ring, *, total: bool = False) -> Plan[list[JobHistory]]:
    """Read the history of each given job name (default: all) that has had a run. With `total`, sum them per queue."""
    found = yield from recorded(queues, names)
    if total:
        return [summary.total for summary in (yield from summaries(found, ring))]
    return (
        yield from of_readable(
            [_history_of_name(queue_names, name, ring) for queue_names in found for name in queue_names.names]
        )
    )


def recorded(queues: Sequence[str], wanted: Sequence[str] = ()) -> Plan[list[Recorded]]:
    """List the job names that have a history, limited to `wanted` if that is given."""

    def of_queue(queue: str) -> Plan[list[Recorded]]:
        names = tuple(name for name in (yield from stored.names(queue)) if not wanted or name in wanted)
        return [Recorded(queue, names, (yield discovery.clock(queue)))] if names else []

    return of_readable([of_queue(queue) for queue in queues])


def summaries(found: Sequence[Recorded], ring: Ring) -> Plan[list[Summary]]:
    """Add up the history of each queue that has had a run in the period."""
    return of_readable([_summary(queue_names, ring) for queue_names in found])


def _summary(found: Recorded, ring: Ring) -> Plan[list[Summary]]:
    sums: dict[int, Totals] = {}
    by_name: dict[str, HistoryPoint] = {}
    for start in range(0, len(found.names), _NAMES_AT_ONCE):
        names = found.names[start : start + _NAMES_AT_ONCE]
        read = yield from of_readable([_periods(found, name, ring) for name in names])
        for name, periods, whole in read:
            by_name[name] = HistoryPoint(**_fields(whole, min(periods), found.now_ms))
        parts = [*([sums] if sums else []), *(periods for _, periods, _ in read)]
        sums = {at: stored.combined([part[at] for part in parts]) for at in (parts[0] if parts else ())}
    return [Summary(_build_history(found, _ALL, sums, ring), by_name)] if sums else []


def _history_of_name(found: Recorded, name: str, ring: Ring) -> Plan[list[JobHistory]]:
    return [_build_history(found, name, periods, ring) for _, periods, _ in (yield from _periods(found, name, ring))]


def _periods(found: Recorded, name: str, ring: Ring) -> Plan[list[tuple[str, dict[int, Totals], Totals]]]:
    """Return [(name, totals by period, their sum)], or an empty list if the name has had no run."""
    periods: dict[int, Totals] = yield stored.read(found.queue, name, ring, found.now_ms)
    whole = stored.combined(periods.values())
    return [(name, periods, whole)] if any(whole) else []


def _build_history(found: Recorded, name: str, periods: Mapping[int, Totals], ring: Ring) -> JobHistory:
    now_ms, whole = found.now_ms, stored.combined(periods.values())
    points = (HistoryPoint(**_fields(totals, at, min(at + ring.period_ms, now_ms))) for at, totals in periods.items())
    return JobHistory(**_fields(whole, min(periods), now_ms), queue=found.queue, name=name, points=tuple(points))


def _fields(totals: Totals, start_ms: int, end_ms: int) -> dict[str, Any]:
    return {
        "start": datetime.fromtimestamp(start_ms / 1_000, UTC),
        "length": timedelta(milliseconds=end_ms - start_ms),
        "completed": totals.completed,
        "failed": totals.failed,
        "dead": totals.dead,
        "rate": totals.completed / max(1.0, (end_ms - start_ms) / 1_000),  # workers report in whole seconds
        "mean_wait": timedelta(milliseconds=totals.wait_ms / totals.waits) if totals.waits else None,
        "max_wait": timedelta(milliseconds=totals.max_wait_ms) if totals.waits else None,
        "mean_run": timedelta(microseconds=totals.run_us / totals.runs) if totals.runs else None,
        "max_run": timedelta(microseconds=totals.max_run_us) if totals.runs else None,
    }
