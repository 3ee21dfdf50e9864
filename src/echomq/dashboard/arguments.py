"""Format a job's arguments and result for display: apply the mask, and hide values that a codec has encoded."""

from __future__ import annotations

from typing import cast

import msgspec

from echomq.app.inspect.arguments import ValueWriter
from echomq.app.inspect.jobs import JobInfo
from echomq.app.payload.return_values import ReturnValue, is_coded
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import job_link
from echomq.helpers.text import cut
from echomq.protocol.views.job_details import Field


def writer(visit: Visit) -> ValueWriter:
    """Return the `ValueWriter` that formats values for this request, both for display and for searching."""
    return ValueWriter(visit.mq.names, visit.mask, visit.mq.codecs if visit.decode else None)


def arguments(visit: Visit, payload: Field) -> list[str]:
    """Return each argument as `name=value`, or a single remark that explains why the arguments are not shown."""
    return writer(visit).arguments(payload)


def job_with_arguments(visit: Visit, job: JobInfo) -> Html:
    """Return a link to a job, followed by its arguments (or else its id) to distinguish it from jobs of the same
    name."""
    shown = ", ".join(writer(visit).named(job.name or "", job.args or (), job.kwargs or {}, job.placeholders))
    return html('{} <code class="soft">{}</code>', job_link(visit, job), cut(shown or job.id, 60))


def result(visit: Visit, stored: Field) -> str:
    """Format a job's result. It is passed to the mask under the name "result"."""
    return writer(visit).result(stored)


def yielded(visit: Visit, stored: list[bytes]) -> str:
    """Format the items that a job has yielded so far. They are passed to the mask as one list named "result"."""
    if not visit.decode and any(map(is_coded, stored)):
        return "(encoded)"
    lists = map(ReturnValue("", None, visit.mq.codecs, 0).plain, stored)
    items = [item for chunk in lists if isinstance(chunk, list) for item in cast("list[object]", chunk)]
    return masked(visit, "result", items) if items else ""


def as_text(written: str) -> str:
    """Concatenate the items of a list formatted by `result` or `yielded`. Return "" unless all of them are strings."""
    try:
        return "".join(msgspec.json.decode(written, type=list[str]))
    except msgspec.DecodeError, UnicodeError:
        return ""


def masked(visit: Visit, name: str, value: object) -> str:
    """Format a value for display, after applying the mask."""
    return writer(visit).value(name, value)
