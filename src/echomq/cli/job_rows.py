"""List jobs as a table or as JSON, for `jobs`, `dead`, `running` and `job`."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence

from echomq.app.inspect import values
from echomq.app.inspect.jobs import JobInfo, described
from echomq.app.inspect.why_waiting.row_words import short_why, state_word
from echomq.app.payload.return_values import unset_bytes
from echomq.cli import output
from echomq.helpers.text import first_line
from echomq.protocol import discovery
from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView
from echomq.times.milliseconds import format_duration, utc_text
from echomq.wire import Connector


def show(
    conn: Connector,
    queue: str | None,
    found: Sequence[JobView],
    headings: Sequence[str],
    about: Mapping[str, object],
    summary: str,
    *,
    payload: bool,
    json: bool,
) -> None:
    """Print jobs, either as a JSON document that includes the fields of `about`, or as a table followed by
    `summary`."""
    listed = list(zip(found, conn.run(described(found)), strict=True))
    if json:
        jobs = [_listed_json(*pair, payload=payload) for pair in listed]
        output.document({"queue": queue, "now_ms": conn.run(discovery.clock(queue or "")), **about, "jobs": jobs})
        return
    if listed:
        headings = ["queue"] * (queue is None) + [*headings] + ["payload"] * payload
        if any(info.slot for _, info in listed):
            headings.insert(headings.index("lane"), "slot")
        rows = [[cells[name] for name in headings] for cells in (_cells(*pair) for pair in listed)]
        output.table(headings, rows, spare=(">attempts", ">failures", ">stalled", *[">age"] * ("died" in headings)))
    output.line(summary)


def _cells(job: JobView, info: JobInfo) -> dict[str, str]:
    return {
        "queue": job.queue,
        "id": job.id,
        "name": info.name or "-",
        "state": "missing" if job.state is State.ABSENT else state_word(job),
        "slot": utc_text(job.slot_ms),
        "died": utc_text(job.died_ms),
        "completed": utc_text(job.finished_ms),
        ">took": format_duration(job.finished_ms and job.started_ms and job.finished_ms - job.started_ms),
        "worker": info.worker or "-",
        "result": result_text(job.result, job.result_bytes) or "-",
        ">age": format_duration(job.age_ms),
        ">due": "-" if job.due_ms is None else relative_time(job, job.due_ms),
        ">running for": format_duration(job.started_ms and max(0, job.now_ms - job.started_ms)),
        "progress": "-" if job.progress is None else first_line(str(job.progress)),
        ">attempts": f"{job.attempt:,}",
        ">failures": f"{job.failures:,}",
        ">stalled": f"{job.stalled:,}",
        "lane": info.lane or "-",
        "why it waits": short_why(job, info.internal_explanation).with_utc or "-",
        "last error": info.cause or "-",
        "payload": payload_text(job.payload, job.payload_bytes),
    }


def relative_time(job: JobView, at_ms: int) -> str:
    """Describe a job's run time or the end of its lease relative to now."""
    if at_ms > job.now_ms:
        return f"in {format_duration(at_ms - job.now_ms)}"
    if job.state is State.SCHEDULED:
        return f"late {format_duration(job.late_ms)}"
    return f"expired {format_duration(job.now_ms - at_ms)} ago"


def info_json(info: JobInfo, *, payload: bool) -> dict[str, object]:
    """Return a `JobInfo` as JSON. The arguments and `meta` may be private, so they are only included with `payload`.

    The result is never included; `echomq job` adds it separately.
    """
    return values.as_json(info, ("result",) if payload else ("args", "kwargs", "meta", "result"))


def payload_text(payload: bytes, size: int) -> str:
    more = f"... ({size:,} bytes)" if len(payload) < size else ""
    return payload.decode("utf-8", "backslashreplace") + more


def result_text(stored: bytes, size: int) -> str:
    """Like `payload_text`, but omit the prefix that lists a result's unset fields and dtypes."""
    skipped = unset_bytes(stored)
    return payload_text(stored[skipped:], size - skipped)


def payload_json(payload: bytes, size: int) -> dict[str, object]:
    """Return a payload's JSON fields: text if it is UTF-8, otherwise base64, and a flag if it was truncated."""
    cut: dict[str, object] = {"payload_cut": True} if len(payload) < size else {}
    try:
        return {"payload": payload.decode(), **cut}
    except UnicodeDecodeError:
        return {"payload_base64": b64encode(payload).decode(), **cut}


def as_json(job: JobView, info: JobInfo, *, payload: bool) -> dict[str, object]:
    """Return the JSON fields of a job that listings and `echomq job` have in common. Times are Unix ms or null."""
    return {
        **info_json(info, payload=payload),
        "minted_ms": job.created_ms,
        "run_at_ms": None if job.state is State.ACTIVE else job.at_ms,
        "lease_ends_ms": job.at_ms if job.state is State.ACTIVE else None,
        "lane": job.lane_id,
        "lane_text": None if info.lane == job.lane_id else info.lane,
    }


def _listed_json(job: JobView, info: JobInfo, *, payload: bool) -> dict[str, object]:
    return {
        **as_json(job, info, payload=payload),
        "age_ms": job.age_ms,
        "late_ms": job.late_ms,
        "last_error": job.last_error,
        "died_ms": job.died_ms,
        "cancel": job.cancel,
        "parent": job.parent,
        "payload_bytes": job.payload_bytes,
        **(payload_json(job.payload, job.payload_bytes) if payload else {}),
        **({"result": info.result} if payload and job.state is State.COMPLETED else {}),
    }
