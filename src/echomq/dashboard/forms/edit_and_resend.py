"""Send a copy of a job with edited arguments, as a new job."""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from echomq.app.client.lane_options import in_lane
from echomq.app.client.send_options import Place, SendOptions, copied
from echomq.app.errors import EnvelopeError
from echomq.app.inspect.jobs import info_of_details
from echomq.app.inspect.operator_actions.send_again import lane_rule_of
from echomq.app.inspect.overview import envelope_of
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import Envelope, write_envelope
from echomq.app.payload.unset_fields import DTYPE, Unset
from echomq.dashboard.arguments import writer
from echomq.dashboard.forms.fields import Field
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.markup import html
from echomq.dashboard.page_context import FieldError, Visit, errors_of_field
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.views.job_details import JobDetails, details

_ARGUMENTS: Final = Field("call", "Arguments", ", as JSON", rows=12)


class _Form(msgspec.Struct, forbid_unknown_fields=True):
    args: tuple[Any, ...] | dict[str, Any] = ()
    kwargs: dict[str, Any] = {}


class _Edited(NamedTuple):
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def editable(visit: Visit, seen: JobDetails) -> Envelope | None:
    """Return a job's decoded payload (its envelope) if the visitor may edit its arguments, or else None.

    Arguments can't be edited if they are masked, encoded by a codec, too large, or supplied by the job's children.
    """
    payload = seen.payload
    call = envelope_of(payload.value) if payload and payload.whole and not visit.mask else None
    return call if isinstance(call, Envelope) and call.codec is None and not call.takes else None


def question(visit: Visit) -> Question:
    """Return the form for editing the arguments."""
    call, seen = _original(visit)
    if (function := _function(visit, call)) is None:
        lane = None
    else:
        by = function.defaults.sends.lane_by
        lane = by and f" If its lane came from the argument {by}, the copy's lane follows that argument."
    body = html(
        "<p>This sends a new job with a new id and the same queue, lane and priority, outside any flow. "
        "The original job is not changed.{}{}{}</p>{}",
        lane,
        " The copy starts from the beginning, so it repeats the steps that this job has recorded."
        if seen.memo_fields
        else None,
        " A model field that was not set stays unset, unless you change its value." if call.unset else None,
        _ARGUMENTS.draw(visit, _as_json(visit, call)),
    )
    return Question("Edit and run a copy", body, "Run the copy")


def perform(visit: Visit) -> Report:
    """Send the copy. The arguments are checked if the app has the job's function."""
    mq, (call, seen) = visit.mq, _original(visit)
    try:
        edited = _by_position(visit, call, msgspec.json.decode(_ARGUMENTS.typed(visit) or "", type=_Form))
        unset = _still_unset(visit, call, edited)
        if function := mq.names.get(call.job):
            typed = function.arguments.decode_arguments(list(edited.args), dict(edited.kwargs), unset, to_run=False)
            function.arguments.check_constraints(*typed)
    except (msgspec.DecodeError, RecursionError, EnvelopeError) as error:
        raise _wrong_arguments(error) from None
    job = mq.run(info_of_details(seen))
    if job.lane and job.lane == seen.job.lane_id:
        raise InvalidInputError(
            f"nothing was sent, because the name of the job's lane {job.lane} is not stored: send the copy from "
            "Python, with the module echomq.lanes"
        )
    kept = copied(call, Place.ENVELOPE)
    with errors_of_field(_ARGUMENTS.name):
        payload = write_envelope(
            call.job, edited.args, edited.kwargs, kept, codec=mq.codecs.first, max_bytes=mq.max_payload, unset=unset
        )
    options = SendOptions(**copied(job, Place.ROW))
    if function := _function(visit, call):
        options = _with_lane_options(options, function, call, edited)
    elif seen.job.lane_id:
        options = replace(options, lane_rule=mq.run(lane_rule_of(seen.job)))
    copy = visit.url("job", queue=job.queue, id=mq.admit(call.job, job.queue, payload, options).id)
    return Report(1, f"Sent a copy of {visit.subject('job', job.id)}, which is shown below.", copy)


def _wrong_arguments(error: Exception) -> FieldError:
    return FieldError(_ARGUMENTS.name, f"the arguments are not valid: {error}")


def _still_unset(visit: Visit, call: Envelope, edited: _Edited) -> Unset:
    """Return the fields of pydantic model arguments that should still count as unset in the edited copy of a job.

    These are the fields that were unset in the original job and whose values the edit did not change.
    """
    names = writer(visit).positional_names(call.job, max(len(call.args), len(edited.args)))
    other_place: dict[Any, Any] = {**dict(enumerate(names)), **{name: place for place, name in enumerate(names)}}
    before: dict[Any, Any] = {**dict(enumerate(call.args)), **call.kwargs}
    after: dict[Any, Any] = {**dict(enumerate(edited.args)), **edited.kwargs}
    unset: Unset = []
    for (place, *steps), keys in call.unset or ():
        with suppress(LookupError, TypeError, AttributeError):  # skip a model that the edit removed
            path = [place if place in after else other_place[place]]
            old, new = before[place], after[path[0]]
            while steps and old != new:
                step = steps.pop(0)
                has_moved = isinstance(step, int) and new[step : step + 1] != [old[step]] and old[step] in new
                path.append(new.index(old[step]) if has_moved else step)
                old, new = old[step], new[path[-1]]
            unset.append(((*path, *steps), [key for key in keys if old == new or _is_unchanged(key, old, new)]))
    return unset


def _is_unchanged(key: str, old: dict[str, Any], new: dict[str, Any]) -> bool:
    """Whether an edit kept a field's value. A field that is omitted, or sent under another key, may have changed.

    An array keeps its dtype, whatever its new numbers.
    """
    return key.startswith(DTYPE) or (key in old and key in new and old[key] == new[key])


def _function(visit: Visit, call: Envelope) -> JobFunction[..., Any] | None:
    return visit.mq.names.get(call.job) or visit.mq.internal_remotes.get(call.job)


def _with_lane_options(
    options: SendOptions, function: JobFunction[..., Any], call: Envelope, edited: _Edited
) -> SendOptions:
    """Return the options with the job function's lane limits, and with the lane derived from the edited arguments.

    If the original job was sent to an explicit lane, the copy keeps that lane.
    """
    sends = function.defaults.sends
    if sends.lane_by is None and sends.lane_rule is None:
        return options

    def lane_of(given: Envelope | _Edited) -> str | None:
        try:
            args, kwargs = function.arguments.decode_arguments(list(given.args), dict(given.kwargs), to_run=False)
            return in_lane(sends, function.arguments, args, kwargs).lane
        except (EnvelopeError, InvalidInputError) as error:
            raise _wrong_arguments(error) from None

    follows = options.lane is None
    with suppress(InvalidInputError):
        follows = follows or options.lane == lane_of(call)
    return replace(options, lane=lane_of(edited) if follows else options.lane, lane_rule=sends.lane_rule)


def _by_position(visit: Visit, call: Envelope, given: _Form) -> _Edited:
    """Convert `args` that are given by name back to positional arguments, in the function's parameter order.

    Conversion stops at the first missing parameter. The remaining arguments are passed by keyword.
    """
    if isinstance(given.args, tuple):
        return _Edited(given.args, given.kwargs)
    if twice := given.args.keys() & given.kwargs.keys():
        raise EnvelopeError(f"{min(twice)!r:.60} is in both args and kwargs")
    named, names = dict(given.args), writer(visit).positional_names(call.job, len(given.args))
    args = tuple(named.pop(name) for name in takewhile(named.__contains__, names))
    return _Edited(args, named | given.kwargs)


def _as_json(visit: Visit, call: Envelope) -> str:
    named = dict(zip(writer(visit).positional_names(call.job, len(call.args)), call.args, strict=False))
    args = named if named and len(named) == len(call.args) else call.args
    text = json.dumps({"args": args, "kwargs": call.kwargs}, indent=2, ensure_ascii=False)
    # Escape control characters as JSON here, because the way `html` escapes them is not valid JSON.
    return "".join(char if char.isprintable() or char == "\n" else json.dumps(char)[1:-1] for char in text)


def _original(visit: Visit) -> tuple[Envelope, JobDetails]:
    seen = visit.mq.run(details(visit.own_queue, visit.param("id"), whole=True))
    if (call := editable(visit, seen)) is None:
        raise InvalidInputError(
            "this job no longer exists, or its arguments cannot be shown here: send a new one from Python"
        )
    return call, seen
