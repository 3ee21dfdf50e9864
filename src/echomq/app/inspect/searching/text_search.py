"""Text search in a job's values, as the dashboard's pages display them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final

import msgspec

from echomq.app.errors import EnvelopeError
from echomq.app.inspect.arguments import ValueWriter
from echomq.app.payload.encoding import decode
from echomq.app.payload.placeholders import placeholders_of
from echomq.app.payload.return_values import is_coded
from echomq.protocol.views.job_details import Field
from echomq.protocol.views.job_view import JobView

_ARGUMENT: Final = re.compile(r"([^\W\d]\w*)=(.+)", re.DOTALL)
_TRACE: Final = "otel"
"""The key in `meta` under which `echomq.opentelemetry` propagates its random trace ids. It is not searched."""


def names_an_argument(text: str) -> bool:
    """Whether a text has the form `name=value`."""
    return _ARGUMENT.fullmatch(text.strip()) is not None


def has_text(job: JobView, text: str, writer: ValueWriter, *, with_wait: bool = True) -> bool:
    """Search a job for a text, ignoring case. `name=value` must match a whole name and value; quotes are optional."""
    return bool(_finder(text)("\n".join(_shown(job, writer, with_wait)).casefold()))


@lru_cache(maxsize=16)
def _finder(text: str) -> Callable[[str], object]:
    text = text.casefold()
    if argument := _ARGUMENT.fullmatch(text.strip()):
        name, value = map(re.escape, argument.groups())
        ends = r"(?!\w|\.\d)" if argument[2][-1].isalnum() else ""
        return re.compile(rf'(?<!\w){name}=(?:{value}{ends}|"{value}")').search
    in_json = text.replace("\\", "\\\\").replace('"', '\\"')
    return lambda shown: text in shown or in_json in shown


def _shown(job: JobView, writer: ValueWriter, with_wait: bool) -> Iterator[str]:
    """Yield the job's searchable texts with the mask applied, so that a search reveals no more than a page does."""
    yield from (job.id, job.own_id or "", job.last_error or "")
    if with_wait and job.waits:
        yield from (job.waits, job.waits.replace(":", " ", 1))
    if job.result and (writer.codecs or not is_coded(job.result)):
        yield writer.result(Field(job.result_bytes, job.result))
    try:
        call = writer.opened(decode(job.payload))
    except EnvelopeError:
        yield "" if writer.mask else job.payload.decode("utf-8", "replace")
        return
    yield call.job
    yield ", ".join(writer.named(call.job, call.args, call.kwargs, placeholders_of(call)))
    if call.meta:
        yield from writer.named(call.job, (), {name: value for name, value in call.meta.items() if name != _TRACE})
    if not writer.mask:
        # Also search the arguments as raw JSON, which is how `echomq jobs --payload` shows them.
        yield from (msgspec.json.encode(arguments).decode() for arguments in (call.args, call.kwargs) if arguments)
