"""Send a job again with other arguments, as a new job."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from echomq.app.client.send_options import Place, SendOptions, copied
from echomq.app.errors import EnvelopeError
from echomq.app.inspect.jobs import info_of_details
from echomq.app.inspect.overview import envelope_of
from echomq.app.payload.encoding import Envelope, write_envelope
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.views.job_details import JobDetails, details


class _Edited(msgspec.Struct, forbid_unknown_fields=True):
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}


def editable(visit: Visit, seen: JobDetails) -> Envelope | None:
    """Return a job's call, unless its arguments are masked, encoded, too large or come from its children."""
    payload = seen.payload
    call = envelope_of(payload.value) if payload and payload.whole and not visit.mask else None
    return call if isinstance(call, Envelope) and call.codec is None and not call.takes else None


def form(visit: Visit) -> Html:
    """Return the field in which the arguments are changed."""
    call, _ = _original(visit)
    return html(
        "<p>A new job with a new id, with the same queue, lane and priority but in no flow. This one stays as it is."
        "</p><label>"
        '<span>Arguments, as JSON</span><textarea name="call" rows="12" spellcheck="false" autofocus>{}</textarea>'
        "</label>",
        _as_json(call),
    )


def send(visit: Visit) -> str:
    """Send the copy and return its id. The arguments are checked if the app has the job's function."""
    mq, (call, seen) = visit.mq, _original(visit)
    try:
        edited = msgspec.json.decode(visit.param("call"), type=_Edited)
        if function := mq.names.get(call.job):
            function.arguments.decode_arguments(list(edited.args), dict(edited.kwargs))
    except (msgspec.DecodeError, RecursionError, EnvelopeError) as error:
        raise InvalidInputError(f"nothing was sent: {error}; go back and correct the arguments") from None
    job = mq.run(info_of_details(seen))
    if job.lane and job.lane == seen.job.lane_id:
        raise InvalidInputError(f"nothing was sent: lane {job.lane} has no name; send the job with echomq.lanes")
    kept = copied(call, Place.ENVELOPE)
    payload = write_envelope(
        call.job, edited.args, edited.kwargs, kept, codec=mq.codecs.first, max_bytes=mq.max_payload
    )
    return mq.admit(call.job, job.queue, payload, SendOptions(**copied(job, Place.ROW))).id


def _as_json(call: Envelope) -> str:
    text = json.dumps({"args": call.args, "kwargs": call.kwargs}, indent=2, ensure_ascii=False)
    # The page's own way to escape control characters is not JSON.
    return "".join(each if each.isprintable() or each == "\n" else json.dumps(each)[1:-1] for each in text)


def _original(visit: Visit) -> tuple[Envelope, JobDetails]:
    seen = visit.mq.run(details(visit.mq.queue_name(visit.param("queue")), visit.param("id"), whole=True))
    if (call := editable(visit, seen)) is None:
        raise InvalidInputError("this job is gone, or its arguments cannot be shown here: send a new one from Python")
    return call, seen
