"""A job's arguments and result as a visitor may see them: masked, and closed if a codec has encoded them."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any, Final, cast

from echomq.app.errors import EnvelopeError
from echomq.app.inspect.jobs import JobInfo
from echomq.app.payload.depends import signature_of
from echomq.app.payload.encoding import decode, decode_body
from echomq.app.payload.return_values import CODED
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import job_link
from echomq.identity.text import cut
from echomq.protocol.views.job_details import Field

_HIDDEN: Final = "(hidden)"
_RECORD: Final = frozenset(("id", "name", "queue", "args", "kwargs"))
"""Fields that the argument of every callback has."""


def arguments(visit: Visit, payload: Field) -> list[str]:
    """Return each argument as `name=value`, or one remark on why they are not shown."""
    if not payload.whole:
        return [f"({payload.size:,} bytes)"]
    try:
        call = decode(payload.value)
    except EnvelopeError:
        return [_HIDDEN if visit.mask else payload.text]
    if call.codec is not None:
        codec = visit.mq.codecs.get(call.codec)
        if codec is None or not visit.decode:
            return [f"(encoded by {call.codec})"]
        try:
            call = decode_body(call, codec)
        except EnvelopeError:
            return [f"(encoded by {call.codec}, which cannot decode it)"]
    return _named(visit, call.job, call.args, call.kwargs)


def job_with_arguments(visit: Visit, job: JobInfo) -> Html:
    """Return a link to a job, with what tells it from others of its name: its arguments, or else its id."""
    shown = ", ".join(_named(visit, job.name or "", job.args or (), job.kwargs or {}))
    return html('{} <code class="soft">{}</code>', job_link(visit, job), cut(shown or job.id, 60))


def _named(visit: Visit, job: str, args: Sequence[object], kwargs: Mapping[str, object]) -> list[str]:
    names = _positional_names(visit, job, len(args))
    # A mask goes by name, so it cannot judge a value whose name is unknown.
    return [
        *(f"{name}={masked(visit, name, value)}" for name, value in zip(names, args, strict=False)),
        *(_HIDDEN if visit.mask else _written(value) for value in args[len(names) :]),
        *(f"{name}={masked(visit, name, value)}" for name, value in kwargs.items()),
    ]


def result(visit: Visit, stored: Field) -> str:
    """Return a result, which the mask sees under the name "result"."""
    if not stored.whole:
        return f"({stored.size:,} bytes)"
    if stored.value.startswith(CODED) and not visit.decode:
        return "(encoded)"
    value = visit.mq.return_value_of("").plain(stored.value)
    return "" if value is None else masked(visit, "result", value)


def masked(visit: Visit, name: str, value: object) -> str:
    """Write a value as the mask wants it shown."""
    try:
        return _written(_through_mask(visit, name, deepcopy(value)) if visit.mask else value)
    except Exception as error:  # noqa: BLE001  (a mask may raise anything, and its message may quote the secret)
        return f"(hidden: the mask raised {type(error).__name__})"


def _through_mask(visit: Visit, name: str, value: object) -> object:
    assert visit.mask is not None
    _mask_records(visit, value)
    return visit.mask(name, value)


def _mask_records(visit: Visit, value: object) -> None:
    """Mask each `Success` and `Failure` in a value as on the page of the job that it describes, in place."""
    if isinstance(value, list):
        for each in cast("list[object]", value):
            _mask_records(visit, each)
    elif isinstance(value, dict):
        fields = cast("dict[str, Any]", value)
        if fields.get("type") in ("success", "failure") and fields.keys() >= _RECORD:
            _mask_record(visit, fields)
        else:
            _mask_records(visit, list(fields.values()))


def _mask_record(visit: Visit, record: dict[str, Any]) -> None:
    if args := record["args"]:
        names = _positional_names(visit, record["name"], len(args))
        known = [_through_mask(visit, name, value) for name, value in zip(names, args, strict=False)]
        record["args"] = known + [_HIDDEN] * (len(args) - len(known))
    for part in ("kwargs", "meta"):
        if record.get(part):
            record[part] = {name: _through_mask(visit, name, value) for name, value in record[part].items()}
    if record.get("result") is not None:
        record["result"] = _through_mask(visit, "result", record["result"])


def _written(value: object) -> str:
    try:
        return f'"{value}"' if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    except RecursionError:
        return "(nested too deeply)"


def _positional_names(visit: Visit, name: str, count: int) -> list[str]:
    job = visit.mq.names.get(name)
    if job is None:
        return []
    names: list[str] = []
    for each in signature_of(job.function).parameters.values():
        if each.kind is each.VAR_POSITIONAL:
            names += [each.name] * count
        elif each.kind < each.VAR_POSITIONAL and each.name not in job.arguments.needs:
            names.append(each.name)
    return names
