"""`JobHistory`: the rates, waiting times and run times of one queue and job name."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypeAlias

from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.verbs import history as stored
from echomq.protocol.verbs.history import RINGS, Ring, Totals

Period: TypeAlias = Literal["hour", "day", "month"]


@dataclass(frozen=True, slots=True)
class HistoryPoint:
    """The runs that ended within `length` after `start`. Times are None if none was measured."""

    start: datetime
    length: timedelta
    completed: int
    failed: int
    """Failed attempts, including the last ones of jobs that died."""
    dead: int
    rate: float
    """Completions per second."""
    mean_wait: timedelta | None
    """From when a job was due to its first start. Waits are sampled when jobs come fast."""
    max_wait: timedelta | None
    mean_run: timedelta | None
    max_run: timedelta | None


@dataclass(frozen=True, slots=True)
class JobHistory(HistoryPoint):
    """The totals of a whole period, and its `points`: every minute, hour or UTC day, oldest first."""

    queue: str
    name: str
    points: tuple[HistoryPoint, ...]


def ring_of(option: str, period: str) -> Ring:
    """Validate the name of a period."""
    if not isinstance(period, str) or period not in RINGS:
        raise InvalidInputError(f"{option} must be 'hour', 'day' or 'month', not {period!r:.200}")
    return RINGS[period]


def history(queues: Sequence[str], names: Sequence[str], ring: Ring) -> Plan[list[JobHistory]]:
    """Read the history of these names, or of all. Names without a run in the period are left out."""
    found = yield from of_readable([_names(queue, names) for queue in queues])
    return (yield from of_readable([_read(queue, name, ring, now_ms) for queue, name, now_ms in found]))


def _names(queue: str, wanted: Sequence[str]) -> Plan[list[tuple[str, str, int]]]:
    """Return a queue's job names, each with the queue and the time of its server."""
    names = [name for name in (yield from stored.names(queue)) if not wanted or name in wanted]
    now_ms: int = (yield discovery.clock(queue)) if names else 0
    return [(queue, name, now_ms) for name in names]


def _read(queue: str, name: str, ring: Ring, now_ms: int) -> Plan[list[JobHistory]]:
    periods: dict[int, Totals] = yield stored.read(queue, name, ring, now_ms)
    whole = stored.combined(periods.values())
    if not any(whole):
        return []
    points = (HistoryPoint(**_fields(each, at, min(at + ring.period_ms, now_ms))) for at, each in periods.items())
    return [JobHistory(**_fields(whole, min(periods), now_ms), queue=queue, name=name, points=tuple(points))]


def _fields(totals: Totals, start_ms: int, end_ms: int) -> dict[str, Any]:
    return {
        "start": datetime.fromtimestamp(start_ms / 1_000, UTC),
        "length": timedelta(milliseconds=end_ms - start_ms),
        "completed": totals.completed,
        "failed": totals.failed,
        "dead": totals.dead,
        "rate": totals.completed / max(1.0, (end_ms - start_ms) / 1_000),  # workers report a second at a time
        "mean_wait": timedelta(milliseconds=totals.wait_ms / totals.waits) if totals.waits else None,
        "max_wait": timedelta(milliseconds=totals.max_wait_ms) if totals.waits else None,
        "mean_run": timedelta(microseconds=totals.run_us / totals.runs) if totals.runs else None,
        "max_run": timedelta(microseconds=totals.max_run_us) if totals.runs else None,
    }
