"""Format everything about one job for `echomq job`, as text or JSON."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from echomq.app.client.send_options import BY_KEYWORD, Option, Place
from echomq.app.inspect.error_parts import headline
from echomq.app.inspect.flow_picture import FlowPart
from echomq.app.inspect.jobs import JobInfo, max_attempts_of
from echomq.app.inspect.overview import envelope_of
from echomq.app.inspect.timeline import RECORDED, SpanInfo
from echomq.app.inspect.timeline_axis import Axis
from echomq.app.inspect.values import as_json as inspected_json
from echomq.app.inspect.why_waiting.row_words import position_words
from echomq.app.payload.encoding import Envelope
from echomq.app.payload.return_values import without_unset
from echomq.cli import chosen_app, output
from echomq.cli.job_rows import as_json, payload_json, payload_text, relative_time, result_text
from echomq.helpers.text import counted, cut, printable
from echomq.protocol.errors import cause_first
from echomq.protocol.lane_rules import written_rule
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import Children, JobDetails, parents_of
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.memo_view import Recorded
from echomq.protocol.views.queue_view import number
from echomq.times.milliseconds import as_ms, format_duration, local_and_utc, utc_text

_SHOWN_OPTIONS: Final = [
    option
    for option in BY_KEYWORD.values()
    if option.place in (Place.ENVELOPE, Place.ENVELOPE_END) and option.name != "meta"
]
"""The job options to display. `meta` is excluded, because its values are only shown with --payload."""

_FORMATTED_FIELDS: Final = frozenset(
    (
        "state",
        "attempts",
        "failures",
        "stalled",
        "payload",
        "group",
        "last_error",
        "died_ms",
        "cancel",
        "parent",
        "parent_policy",
        "parent_queue",
        "also",
        "progress",
        "progress_number",
        "dedup",
        "started",
        "tries",
        "finished_ms",
        "lane",
        "own_id",
        "priority",
        "memo",
        "memo_size",
        "reached",
        "waits",
        "child_news",
        "due_ms",
        "runs",
        "hours",
        "in",
        "at",
        "expires_in",
        "lane_rule",
    )
)
"""The stored job fields that have dedicated formatting. Any others are printed as stored."""
_BAR_WIDTH: Final = 20
_PLAIN_FIELDS: Final = ("priority", "own_id", "progress", "dedup", "cancel")


def _envelope(details: JobDetails) -> Envelope | str | None:
    field = details.payload
    if field is None:
        return None
    return (
        envelope_of(field.value)
        if field.whole
        else f"{field.size:,} bytes, too large to preview: pass --payload to read it"
    )


def _state(details: JobDetails) -> str:
    if details.job.state is State.COMPLETED:
        return f"completed (its result is kept for {format_duration(details.result_ms)})"
    if details.job.state is State.UNKNOWN:
        return "unknown: the job is stored, but is not listed under any state"
    return str(details.job.state.value).replace("_", " ")


def _envelope_fields(envelope: Envelope | str | None, job: JobView) -> list[tuple[str, str]]:
    if envelope is None:
        return []
    if isinstance(envelope, str):
        return [("arguments", envelope)]
    takes = [counted(len(envelope.args), "argument")] if envelope.args else []
    takes += [", ".join(envelope.kwargs)] if envelope.kwargs else []
    takes += [f"arguments encoded by the codec {printable(envelope.codec)!r}"] if envelope.codec is not None else []
    fields = [("arguments", " and ".join(takes) or "no arguments")]
    fields += [
        (option.keyword.replace("_", " "), _option_text(option, value, job))
        for option in _SHOWN_OPTIONS
        if option.name not in (*_PLAIN_FIELDS, "max_attempts") and (value := getattr(envelope, option.name)) is not None
    ]
    if envelope.lane_ordered:
        fields.append(("lane ordered", "yes"))
    if envelope.slot_ms is not None:
        fields.append(("scheduled time", local_and_utc(envelope.slot_ms)))
    if envelope.meta:
        fields.append(("meta", ", ".join(envelope.meta)))
    return fields


def _kept_options(job: JobView) -> list[tuple[str, str]]:
    fields: list[tuple[str, str]] = []
    with suppress(KeyError, ValueError):
        fields.append(("lane limits", written_rule(job.options["lane_rule"])))
    if job.state is State.AWAITING_CHILDREN and (at_ms := number(job.options.get("at", "").encode())):
        fields.append(("not before", local_and_utc(at_ms)))
    return fields


def _option_text(option: Option, value: Any, job: JobView) -> str:
    if option.place is Place.ENVELOPE_END:
        is_held = job.state is State.AWAITING_CHILDREN or job.behind
        if is_held and (span_ms := number(job.options.get("expires_in", "").encode())):
            return f"{format_duration(span_ms)} after it is due"
        return local_and_utc(value)
    if option.name == "during":
        from echomq.timetables.hours_text import hours_words

        return hours_words(value)
    if option.is_span:
        return format_duration(value)
    return f"{value:,}" if isinstance(value, int) else str(value)


def show_details(
    info: JobInfo, details: JobDetails, steps: Sequence[Recorded], flow: Sequence[FlowPart], *, payload: bool
) -> None:
    job, row = details.job, details.row
    holder = info.worker if job.state is State.ACTIVE else None
    # The report's "claimed by" line describes the job's claim. If that line is shown, omit the stored `lock` field,
    # which would repeat it.
    claimed = holder is not None or details.lock_ms is not None
    fields = [("job", job.id), ("name", info.name or "-"), ("queue", job.queue), ("state", _state(details))]
    if info.cause:
        fields.append(("cause" if job.state is State.DEAD else "last failure", cut(info.cause, 400)))
    if info.why:
        fields.append(("why it waits", info.why))
    if details.position is not None:
        fields.append(("position", position_words(details.position, has_lane=bool(job.lane_id))))
    if job.lane_id:
        fields.append(("lane", job.lane_id if info.lane == job.lane_id else f"{info.lane} ({job.lane_id})"))
    fields += _times(details) + _kept_options(job)
    if row:
        stored = {"runs": "attempts", "failures": "failures", "stalled": "stalled"}
        fields.append(("attempts", str(job.attempt)))
        if max_attempts := max_attempts_of(details.payload, chosen_app.functions()):
            fields.append(("max attempts", f"{max_attempts:,}"))
        fields += [(label, row[name].text if name in row else "0") for label, name in stored.items()]
    if details.lock_ms is not None:
        fields.append(
            ("claimed by", f"{holder or 'a worker'}, for {format_duration(details.lock_ms)} more unless renewed")
        )
    elif holder:
        fields.append(("claimed by", holder))
    fields += [(name.replace("_", " "), row[name].text) for name in _PLAIN_FIELDS if name in row and row[name].text]
    fields += _envelope_fields(_envelope(details), job)
    fields += _flow(details, payload=payload)
    fields += [
        (name, field.text)
        for name, field in row.items()
        if name not in _FORMATTED_FIELDS and not (name == "lock" and claimed)
    ]
    if field := details.payload:
        fields.append(("payload", payload_text(field.value, field.size) if payload else f"{field.size:,} bytes"))
    if details.result_ms is not None:
        result = details.result
        fields.append(("result", result_text(result.value, result.size) if payload else f"{result.size:,} bytes"))
    output.fields(fields, whole=True)
    _block("timeline", _timeline(info.timeline or (), steps, payload=payload))
    _block("flow", [_flow_line(part, job.id) for part in flow])
    _block("last error", cause_first(job.last_error or "").splitlines())
    if details.log_lines:
        _block(f"log, the last {len(details.logs):,} of {details.log_lines:,} lines", details.logs)


def _times(details: JobDetails) -> list[tuple[str, str]]:
    job = details.job
    fields = [("created", f"{local_and_utc(job.created_ms)}, {format_duration(job.age_ms)} ago")]
    if job.started_ms is not None:
        fields.append(("started", f"{local_and_utc(job.started_ms)}, on {job.worker}"))
    if job.state is State.COMPLETED and job.finished_ms:
        fields.append(("finished", local_and_utc(job.finished_ms)))
    if job.at_ms is not None and (job.due_ms or not job.waits):
        label = "lease expires" if job.state is State.ACTIVE else "runs at"
        fields.append((label, f"{local_and_utc(job.at_ms)}, {relative_time(job, job.at_ms)}"))
    if job.died_ms:
        fields.append(("died", f"{local_and_utc(job.died_ms)}, {format_duration(job.now_ms - job.died_ms)} ago"))
    return fields


def _timeline(spans: Sequence[SpanInfo], steps: Sequence[Recorded], *, payload: bool) -> list[str]:
    """Return one line per span, with its start time, a bar, its duration and a description.

    A long wait that the time axis compresses is drawn with dots.
    """
    axis, lines = Axis(spans), list[str]()
    values = {(step.kind, step.name): step.value for step in steps if step.is_users}
    for span in spans:
        start, remark = span.start or span.end, span.remark
        if span.error:
            remark = f"failed{' ' * bool(remark)}{remark}: {span.error}"
        elif span.ongoing:
            remark = ", ".join(filter(None, [remark, "now"]))
        elif not remark and (value := values.get((span.kind, span.name))) is not None:
            remark = payload_text(value or b"null", 0) if payload else counted(len(value), "byte")
        left, right = (round(axis.place(at) * (_BAR_WIDTH - 1)) for at in (start, span.end))
        mark = "#" if span.kind in ("run", "step") else "." if axis.is_folded(span) else "-"
        length = format_duration(as_ms(span.end - span.start)) if span.start else ""
        label = f"{span.kind} {span.name}" if span.kind in RECORDED else span.name
        bar = " " * left + mark * max(right - left, 1)
        lines.append(
            f"{utc_text(as_ms(start))}  |{bar:<{_BAR_WIDTH}}| {length:>7}  {label}{': ' if remark else ''}{remark}"
        )
    return lines


def _flow_line(part: FlowPart, job_id: str) -> str:
    if (job := part.job) is None:
        return f"{part.level + 1:>3}  {'in sequence' if part.example else 'and others'}: {part.words}"
    error = f": {cut(job.cause)}" if job.cause and part.has_failed else ""
    name = cut(job.name or "-") + " (this job)" * (job.id == job_id)
    return f"{part.level + 1:>3}  {job.id}  {name}: {part.words}{error}"


def _flow_json(part: FlowPart) -> dict[str, object]:
    job = part.job and {name: getattr(part.job, name) for name in ("id", "queue", "name", "cause")} | {
        "state": part.job.state.value
    }
    return inspected_json(part, ("job",)) | {"job": job}


def _block(title: str, lines: Sequence[str]) -> None:
    if lines:
        print(f"{title}:")
        for line in lines:
            print(f"  {printable(line)}")


def _flow(details: JobDetails, *, payload: bool) -> list[tuple[str, str]]:
    fields: list[tuple[str, str]] = []
    if parent := details.job.parent:
        where = f" in queue {queue}" if (queue := details.job.parent_queue) else ""
        policy = "continues if this job dies" if details.may_fail else "dies if this job dies"
        fields.append(("parent", f"{parent}{where}, which {policy}"))
    if others := parents_of(details)[1:]:
        fields.append(("other parents", ", ".join(f"{other} in queue {queue}" for queue, other in others)))
    if details.outstanding is not None:
        fields.append(("children outstanding", f"{details.outstanding:,}"))
    ends: tuple[tuple[str, Children, bool], ...] = (
        ("children done", details.processed, payload),
        ("children failed", details.failed, True),
        ("children ignored", details.ignored, True),
    )
    for label, children, values in ends:
        if children.total:
            listed = [_child(child, value, shown=values) for child, value in children.some.items()]
            more = f" and {children.total - len(listed):,} more" if children.total > len(listed) else ""
            fields.append((label, f"{children.total:,}: {', '.join(listed)}{more}"))
    return fields


def _child(child: str, value: bytes, *, shown: bool) -> str:
    return f"{child} ({headline(value.decode('utf-8', 'replace'))})" if shown and value else child


def _envelope_json(envelope: Envelope | str | None, *, payload: bool) -> object:
    if not isinstance(envelope, Envelope):
        return None
    known: dict[str, object] = {
        "job": envelope.job,
        **{option.name: getattr(envelope, option.name) for option in _SHOWN_OPTIONS},
        "slot_ms": envelope.slot_ms,
        "codec": envelope.codec,
        "arguments": len(envelope.args),
        "keywords": list(envelope.kwargs),
    }
    return known | {"args": envelope.args, "kwargs": envelope.kwargs, "meta": envelope.meta} if payload else known


def _stored_text(stored: bytes) -> str:
    return without_unset(stored).decode("utf-8", "replace")


def _children_json(children: Children, *, values: bool) -> dict[str, object]:
    listed = {child: _stored_text(value) if values else None for child, value in children.some.items()}
    return {"total": children.total, "children": listed}


def details_json(
    info: JobInfo, details: JobDetails, steps: Sequence[Recorded], flow: Sequence[FlowPart], *, payload: bool
) -> dict[str, object]:
    """Return the job as JSON. Times are Unix ms or null."""
    job, field = details.job, details.payload
    document: dict[str, object] = {
        **as_json(job, info, payload=payload),
        "now_ms": job.now_ms,
        "position": details.position,
        "max_attempts": max_attempts_of(details.payload, chosen_app.functions()),
        "lock_ms": details.lock_ms,
        "held_by": info.worker if job.state is State.ACTIVE else None,
        "result_kept_ms": details.result_ms,
        "row": {name: value.text for name, value in details.row.items() if name != "payload"},
        "envelope": _envelope_json(_envelope(details), payload=payload),
        "payload_bytes": field.size if field else None,
        "result_bytes": None if details.result_ms is None else details.result.size,
        "log_lines": details.log_lines,
        "logs": list(details.logs),
        "flow": {
            "parent": job.parent,
            "parent_queue": job.parent_queue or (job.queue if job.parent else None),
            "outstanding": details.outstanding,
            "done": _children_json(details.processed, values=payload),
            "failed": _children_json(details.failed, values=True),
            "ignored": _children_json(details.ignored, values=True),
            "parts": [_flow_json(part) for part in flow],
        },
    }
    if payload and steps:
        document["step_values"] = {f"{step.kind}:{step.name}": payload_text(step.value, 0) for step in steps}
    if payload and details.result_ms is not None:
        document["result"] = _stored_text(details.result.value)
    return document | payload_json(field.value, field.size) if payload and field else document
