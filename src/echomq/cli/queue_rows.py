"""Read queue overviews and format them as table rows or JSON, for `queues`, `stats`, `health` and `set`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from echomq.app.inspect import queues as reading
from echomq.app.inspect import values
from echomq.app.inspect.overview import HeldBack, HoldReason, QueueOverview, job_name
from echomq.app.inspect.queues import QueueInfo, next_run_ms
from echomq.identity.text import counted, first_line
from echomq.identity.times import format_duration, local_and_utc
from echomq.protocol.composition import together
from echomq.protocol.views import queue_view

if TYPE_CHECKING:
    from echomq.protocol.views.queue_view import QueueView
    from echomq.wire import Connector

__all__ = [
    "HEADINGS",
    "as_json",
    "blocked_notes",
    "explain",
    "failing_json",
    "failing_note",
    "fields_of",
    "lapsed_note",
    "notes",
    "read",
    "row",
    "settings_json",
    "settings_text",
    "stats_json",
    "total_row",
    "unreadable",
    "waiting_work",
    "warnings",
]

HEADINGS: Final = (
    *("queue", ">pending", ">in lanes", ">active", ">scheduled", ">dead", ">completed", ">failed"),
    *(">workers", ">oldest", ">late", "notes"),
)


def read(
    conn: Connector, queues: Sequence[str], *, live_ms: int = queue_view.LIVE_MS, exact: bool = False
) -> tuple[list[QueueOverview], list[tuple[str, str]]]:
    """Return the overviews of the readable queues, and (name, reason) for the others."""
    return conn.run(reading.overviews(queues, live_ms=live_ms, exact=exact))


def explain(conn: Connector, overviews: Sequence[QueueOverview]) -> list[QueueInfo]:
    """Return what `mq.inspect.queues()` gives for these queues."""
    return conn.run(together(map(reading.explained, overviews)))


def notes(each: QueueOverview) -> str:
    """Summarise anything unusual about a queue."""
    seen = each.seen
    parts = ["paused"] if seen.paused else []
    parts += blocked_notes(each)
    if each.in_lanes.estimated:
        parts.append("jobs in lanes are estimated")
    if each.unserved:
        parts.append("no live worker")
    if seen.workers_stuck:
        parts.append("timed-out threads hold every slot")
    if each.server_full:
        parts.append("the server is full")
    if each.lapsed_ms:
        parts.append(lapsed_note(each))
    if each.failing.jobs:
        parts.append(failing_note(each))
    if seen.outbox:
        parts.append(f"{seen.outbox:,} in the outbox")
    if seen.rejected:
        parts.append(f"{seen.rejected:,} malformed parent notices set aside")
    if each.dead_warning:
        parts.append(each.dead_warning)
    return ", ".join(parts)


def blocked_notes(each: QueueOverview) -> list[str]:
    """Describe the pending jobs that cannot be claimed, with one phrase per reason."""
    return [
        f"{hold.jobs:,} blocked {_blocked_by(hold, each.seen)} (oldest {format_duration(each.age_ms(hold.oldest))})"
        for hold in each.holds
    ]


def _blocked_by(hold: HeldBack, seen: QueueView) -> str:
    if hold.why is HoldReason.LANE_PAUSED:
        return f"in {counted(hold.lanes, 'paused lane')}"
    if hold.why is HoldReason.LANE_LIMIT:
        return f"in {counted(hold.lanes, 'lane')} at {'its' if hold.lanes == 1 else 'their'} limit"
    if hold.why is HoldReason.CEILING:
        return f"by the ceiling of {seen.setting('concurrency') or 0:,}"
    if hold.why is HoldReason.RATE:
        pace = f"{seen.setting('max') or 0:,} in {format_duration(seen.setting('period_ms'))}"
        return f"by the rate of {pace} for {format_duration(seen.rate_whole_in_ms)} more"
    return "by the pause"


def failing_note(each: QueueOverview) -> str:
    """Count the jobs that have failed and are being retried, and name the one that failed most often."""
    count = f"{'at least ' if each.failing.at_least else ''}{each.failing.jobs:,} failing"
    if (job := each.failing.worst) is None:
        return count
    failures = counted(job.failures, "failure")
    return f"{count} ({job_name(job) or 'job'} {job.id}, {failures}: {first_line(job.last_error)})"


def failing_json(each: QueueOverview) -> dict[str, object]:
    job = each.failing.worst
    worst = job and {"id": job.id, "name": job_name(job), "failures": job.failures, "last_error": job.last_error}
    return {"failing": each.failing.jobs, "failing_at_least": each.failing.at_least, "failing_worst": worst}


def lapsed_note(each: QueueOverview) -> str:
    """Describe the active jobs whose leases have lapsed."""
    of = "whose lease lapsed" if each.seen.lapsed == 1 else "whose leases lapsed, the first"
    return f"{counted(each.seen.lapsed, 'active job')} {of} {format_duration(each.lapsed_ms)} ago"


def row(each: QueueOverview) -> list[str]:
    seen = each.seen
    numbers = (each.pending, each.in_lanes.jobs, seen.active, seen.scheduled, seen.dead, seen.completed, seen.failed)
    oldest, late = format_duration(each.oldest_age_ms), format_duration(each.late_ms or None)
    return [each.queue, *(f"{n:,}" for n in numbers), f"{seen.workers_alive:,}", oldest, late, notes(each)]


def total_row(overviews: Sequence[QueueOverview]) -> list[str]:
    """Return the row of totals. Workers are not summed, because one may serve several queues."""
    sums = (
        sum(numbers)
        for numbers in zip(
            *(
                (
                    *(each.pending, each.in_lanes.jobs, each.seen.active, each.seen.scheduled, each.seen.dead),
                    *(each.seen.completed, each.seen.failed),
                )
                for each in overviews
            ),
            strict=True,
        )
    )
    oldest = max((each.oldest_age_ms for each in overviews if each.oldest_age_ms is not None), default=None)
    late = max((each.late_ms for each in overviews), default=0)
    return ["(all)", *(f"{n:,}" for n in sums), "", format_duration(oldest), format_duration(late or None), ""]


def unreadable(broken: Sequence[tuple[str, str]]) -> list[str]:
    return [f"queue {name} cannot be read: {why}" for name, why in broken]


def stats_json(overviews: Sequence[QueueOverview]) -> dict[str, object]:
    names = ("pending", "active", "scheduled", "dead", "completed", "failed")
    queues = [as_json(each) for each in overviews]
    total: dict[str, object] = {"pending": sum(each.pending for each in overviews)}
    total |= {name: sum(getattr(each.seen, name) for each in overviews) for name in names[1:]}
    return {"queues": queues, "total": total, "lanes_estimated": any(each.in_lanes.estimated for each in overviews)}


def fields_of(each: QueueOverview) -> list[tuple[str, str]]:
    """Return the (label, value) lines of `echomq stats QUEUE`."""
    seen, lanes = each.seen, each.in_lanes
    in_lanes = f" ({lanes.jobs:,} in {counted(lanes.lanes, 'lane')})" if lanes.jobs else ""
    known = f" ({seen.workers_known:,} registered)" if seen.workers_known != seen.workers_alive else ""
    return [
        ("queue", each.queue + (" (paused)" if seen.paused else "")),
        ("pending", f"{each.pending:,}{in_lanes}"),
        ("active", f"{seen.active:,}"),
        ("scheduled", f"{seen.scheduled:,}"),
        ("dead", f"{seen.dead:,}"),
        ("completed", f"{seen.completed:,}"),
        ("failed", f"{seen.failed:,}"),
        ("schedules", f"{seen.repeats + seen.crons:,}"),
        ("workers", f"{seen.workers_alive:,}{known}"),
        ("oldest job", format_duration(each.oldest_age_ms)),
        ("next run", local_and_utc(next_run_ms(each))),
        ("late", format_duration(each.late_ms or None)),
        *settings_text(each),
        ("notes", notes(each) or "-"),
    ]


def warnings(overviews: Sequence[QueueOverview]) -> list[str]:
    """Return a warning for each queue that has work but no live worker."""
    return [
        f"queue {each.queue}: no live worker serves it, and {waiting_work(each)}" for each in overviews if each.unserved
    ]


def waiting_work(each: QueueOverview) -> str:
    """Describe the work that is waiting for a worker."""
    parts = [f"{counted(each.servable, 'job')} could start"] if each.servable else []
    parts += [f"{lapsed_note(each)} could run again"] if each.lapsed_ms else []
    return " and ".join(parts) or "something is due"


def settings_json(each: QueueOverview) -> dict[str, object]:
    setting = each.seen.setting
    return {
        "ceiling": setting("concurrency"),
        "rate": setting("max") if setting("period_ms") else None,
        "rate_period_ms": setting("period_ms") if setting("max") else None,
        "keep_dead": setting("dead_max"),
        "keep_dead_for_ms": setting("dead_age_ms"),
    }


def settings_text(each: QueueOverview) -> list[tuple[str, str]]:
    of = each.seen.setting
    ceiling, most, period, keep, age = (of(n) for n in ("concurrency", "max", "period_ms", "dead_max", "dead_age_ms"))
    rate = f"{most:,} in {format_duration(period)}" if most and period else "none"
    return [
        ("ceiling", f"{ceiling:,} active at once" if ceiling else "none"),
        ("rate", rate),
        ("keeps dead", "all" if keep is None else f"{keep:,}"),
        ("keeps dead for", "no limit" if age is None else format_duration(age)),
    ]


def as_json(each: QueueOverview, info: QueueInfo | None = None) -> dict[str, object]:
    """Return a queue as JSON. Times are Unix ms on the server's clock, or null."""
    seen = each.seen
    return {
        **(values.as_json(info) if info else {}),
        "queue": each.queue,
        "now_ms": seen.now_ms,
        "pending": each.pending,
        "pending_flat": seen.pending,
        "pending_in_lanes": each.in_lanes.jobs,
        "lanes_waiting": each.in_lanes.lanes,
        "lanes_estimated": each.in_lanes.estimated,
        "claimable": each.claimable,
        "held": [
            {
                "why": hold.why.value,
                "jobs": hold.jobs,
                "lanes": hold.lanes,
                "oldest": hold.oldest,
                "oldest_age_ms": each.age_ms(hold.oldest),
            }
            for hold in each.holds
        ],
        "active": seen.active,
        "scheduled": seen.scheduled,
        "dead": seen.dead,
        "completed": seen.completed,
        "failed": seen.failed,
        **failing_json(each),
        "repeats": seen.repeats + seen.crons,
        "paused": seen.paused,
        "workers": seen.workers_alive,
        "workers_known": seen.workers_known,
        "oldest": each.oldest,
        "oldest_age_ms": each.oldest_age_ms,
        "next_run_ms": next_run_ms(each),
        "late_ms": each.late_ms,
        "lapsed": seen.lapsed,
        "lapsed_ms": each.lapsed_ms,
        "outbox": seen.outbox,
        "rejected": seen.rejected,
        "unserved": each.unserved,
        "settings": settings_json(each),
    }
