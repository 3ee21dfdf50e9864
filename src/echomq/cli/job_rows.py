"""Format a job for a listing, as a table row or as JSON."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from echomq.app.inspect import values
from echomq.identity.text import first_line
from echomq.identity.times import format_duration, utc_text
from echomq.protocol.replies import State
from echomq.protocol.views import queue_view

if TYPE_CHECKING:
    from echomq.app.inspect.jobs import JobInfo
    from echomq.app.inspect.search import Found

__all__ = [
    "HEADINGS",
    "age_ms",
    "as_json",
    "info_json",
    "late_ms",
    "payload_json",
    "payload_text",
    "relative_time",
    "row",
]

HEADINGS: Final = (
    *("id", "name", "state", ">age", "run-at / deadline", ">attempts", ">failures", ">stalled", "lane"),
    *("why it waits", "last error"),
)


def age_ms(job_id: str, now_ms: int) -> int | None:
    """Return how long ago the id was created."""
    minted = queue_view.minted_ms(job_id)
    return None if minted is None else max(0, now_ms - minted)


def late_ms(job_id: str, at_ms: int | None, now_ms: int) -> int:
    """Return how overdue a scheduled job is, counting from its run time or its creation, whichever is later."""
    return 0 if at_ms is None else max(0, now_ms - max(at_ms, queue_view.minted_ms(job_id) or 0))


def relative_time(job_id: str, state: State, at_ms: int, now_ms: int) -> str:
    """Describe a run time or the end of a lease relative to now."""
    if at_ms > now_ms:
        return f"in {format_duration(at_ms - now_ms)}"
    if state is State.SCHEDULED:
        return f"late {format_duration(late_ms(job_id, at_ms, now_ms))}"
    return f"lapsed {format_duration(now_ms - at_ms)} ago"


def row(found: Found, info: JobInfo, *, payload: bool = False) -> list[str]:
    """Return a job's table row."""
    job, now_ms = found.job, found.now_ms
    cells = [
        job.id,
        info.name or "-",
        "no row" if job.state is State.ABSENT else job.state.value,
        format_duration(age_ms(job.id, now_ms)),
        "-" if job.at_ms is None else f"{utc_text(job.at_ms)}, {relative_time(job.id, job.state, job.at_ms, now_ms)}",
        f"{job.attempts:,}",
        f"{job.failures:,}",
        f"{job.stalled:,}",
        info.lane or "-",
        info.why or "-",
        first_line(job.last_error) or "-",
    ]
    return [*cells, payload_text(job.payload, job.payload_bytes)] if payload else cells


def info_json(info: JobInfo, *, payload: bool) -> dict[str, object]:
    """Return a `JobInfo` as JSON; what may be private only with `payload`. The result is left to `echomq job`."""
    return values.as_json(info, ("result",) if payload else ("args", "kwargs", "meta", "result"))


def payload_text(payload: bytes, size: int) -> str:
    more = f"... ({size:,} bytes)" if len(payload) < size else ""
    return payload.decode("utf-8", "backslashreplace") + more


def payload_json(payload: bytes, size: int) -> dict[str, object]:
    """Return a payload's JSON fields: text if it is UTF-8, otherwise base64, and a flag if it was truncated."""
    from base64 import b64encode

    cut: dict[str, object] = {"payload_cut": True} if len(payload) < size else {}
    try:
        return {"payload": payload.decode(), **cut}
    except UnicodeDecodeError:
        return {"payload_base64": b64encode(payload).decode(), **cut}


def as_json(found: Found, info: JobInfo, *, payload: bool) -> dict[str, object]:
    """Return a job as JSON. Times are Unix ms or null."""
    job, now_ms = found.job, found.now_ms
    scheduled = job.state is State.SCHEDULED
    document: dict[str, object] = {
        **info_json(info, payload=payload),
        "minted_ms": queue_view.minted_ms(job.id),
        "age_ms": age_ms(job.id, now_ms),
        "run_at_ms": job.at_ms if scheduled else None,
        "lease_ends_ms": job.at_ms if job.state is State.ACTIVE else None,
        "late_ms": late_ms(job.id, job.at_ms, now_ms) if scheduled else None,
        "lane": job.group,
        "lane_text": None if info.lane == job.group else info.lane,
        "last_error": job.last_error,
        "died_ms": job.died_ms,
        "cancel": job.cancel,
        "parent": job.parent,
        "payload_bytes": job.payload_bytes,
    }
    return document | payload_json(job.payload, job.payload_bytes) if payload else document
