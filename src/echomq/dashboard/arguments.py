"""A job's arguments and result as a visitor may see them: masked, and closed if a codec has encoded them."""

from __future__ import annotations

from typing import cast

import msgspec

from echomq.app.inspect.arguments import ValueWriter
from echomq.app.inspect.jobs import JobInfo
from echomq.app.payload.return_values import CODED, ReturnValue
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import job_link
from echomq.identity.text import cut
from echomq.protocol.views.job_details import Field


def writer(visit: Visit) -> ValueWriter:
    """Return what writes values for this visitor, on pages and for searches."""
    return ValueWriter(visit.mq.names, visit.mask, visit.mq.codecs if visit.decode else None)


def arguments(visit: Visit, payload: Field) -> list[str]:
    """Return each argument as `name=value`, or one remark on why they are not shown."""
    return writer(visit).arguments(payload)


def job_with_arguments(visit: Visit, job: JobInfo) -> Html:
    """Return a link to a job, with what tells it from others of its name: its arguments, or else its id."""
    shown = ", ".join(writer(visit).named(job.name or "", job.args or (), job.kwargs or {}, job.placeholders))
    return html('{} <code class="soft">{}</code>', job_link(visit, job), cut(shown or job.id, 60))


def result(visit: Visit, stored: Field) -> str:
    """Return a result, which the mask sees under the name "result"."""
    return writer(visit).result(stored)


def yielded(visit: Visit, stored: list[bytes]) -> str:
    """Return the items that a job has yielded so far. The mask sees their list as it will see the result."""
    if not visit.decode and any(each.startswith(CODED) for each in stored):
        return "(encoded)"
    lists = map(ReturnValue("", None, visit.mq.codecs, 0).plain, stored)
    items = [item for each in lists if isinstance(each, list) for item in cast("list[object]", each)]
    return masked(visit, "result", items) if items else ""


def as_text(written: str) -> str:
    """Join the items of a list that `result` or `yielded` has written. Return "" unless all of them are text."""
    try:
        return "".join(msgspec.json.decode(written, type=list[str]))
    except (msgspec.DecodeError, UnicodeError):
        return ""


def masked(visit: Visit, name: str, value: object) -> str:
    """Write a value as the mask wants it shown."""
    return writer(visit).value(name, value)
