"""Serializes a call or a flow as text, which any process can send later (protocol §14).

Sending the same text twice does not create a second job. Every option in `OPTIONS` is stored, so a new option needs no
change here.
"""

from __future__ import annotations

from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from echomq.app.client.planned import Planned, Send
from echomq.app.client.receipts import receipt_of, with_token
from echomq.app.client.send_options import OPTIONS, Place, RunAt, SendOptions, stored_options
from echomq.app.client.send_order import any_ordered, with_ids
from echomq.helpers.text import cut
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import mint, wall_clock_ms
from echomq.protocol.verbs.flows import OnDeath

REMEMBER_MS: Final = 3_600_000
"""The minimum `result_ttl` of a job stored with its id. A repeated send is detected while the result is kept.

A job with an own id keeps its `result_ttl`, because its result would hold that id. Its receipt lasts this long instead.
"""

# The options that are stored next to the envelope. `own_id` is among them although it is in the envelope too, so that a
# version of EchoMQ without own ids rejects the stored call, instead of sending the job without its own id.
_OUTSIDE_ENVELOPE: Final = [
    option.name for option in OPTIONS if option.place is not Place.ENVELOPE or option.name == "own_id"
]
_IN_ENVELOPE: Final = {option.name for option in OPTIONS if option.place is Place.ENVELOPE}

_decode_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_server: Final = msgspec.json.Decoder[str | None](str | None).decode


class _Job(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    options: dict[str, Any]
    envelope: dict[str, msgspec.Raw]
    children: tuple[_Job, ...] = ()
    on_death: OnDeath = OnDeath.FAIL_PARENT
    shares: int = 0


class _Stored(_Job, frozen=True):
    v: Literal[1]
    added_ms: int


_decode_stored: Final = msgspec.json.Decoder(_Stored).decode


def can_store(job: Send) -> bool:
    """Return whether it doesn't matter in which order this job and others with its key arrive."""
    return not job.options.newest_wins


def store_call(job: Send, payload: bytes, minted: str = "", server: str | None = None) -> tuple[Send, str]:
    """Serialize a job as text. `payload` has no expiry yet. With `minted`, the job and its descendants have their ids.

    `server` is the mark of the server that the job is for. Return (job, text). The returned job has an id, and the
    `result_ttl` that it will run with.
    """
    if not can_store(job):
        raise InvalidInputError(
            f"job {job.name!r} cannot use debounce(...) or replace=True in the outbox, which may send jobs in any "
            "order: remove that option"
        )
    if job.options.id is None or job.options.own_id:
        payload = with_token(payload, has_given_id=job.options.id is not None)
    if job.children and not minted and any_ordered([job]):
        job = with_ids(job)
    # Drop `lane_by`, because `lane` has already been derived from it.
    options = replace(job.options, id=job.options.id or minted or mint(), queue=job.queue, lane_by=None)
    job = replace(job, options=options)
    top = _stored(Planned(job, payload))
    if server is not None:  # in the envelope, because 0.13 rejects a row that has an unknown member elsewhere
        top.envelope["server"] = msgspec.Raw(msgspec.json.encode(server))
    stored = _Stored(1, wall_clock_ms(), options=top.options, envelope=top.envelope, children=top.children)
    return replace(job, result_ttl_ms=_result_ttl_ms(job)), msgspec.json.encode(stored).decode()


def _result_ttl_ms(job: Send) -> int:
    return max(job.result_ttl_ms, REMEMBER_MS) if job.options.id and not job.options.own_id else job.result_ttl_ms


def _stored(planned: Planned) -> _Job:
    options = replace(planned.job.options, queue=planned.job.queue, lane_by=None)
    envelope = _decode_members(planned.payload)
    if planned.job.result_ttl_ms < _result_ttl_ms(planned.job):
        envelope["result_ttl_ms"] = msgspec.Raw(b"%d" % REMEMBER_MS)
    return _Job(
        options={name: value for name in _OUTSIDE_ENVELOPE if (value := getattr(options, name)) is not None},
        envelope=envelope,
        children=tuple(map(_stored, planned.job.children)),
        on_death=planned.on_death,
        shares=planned.shares,
    )


def load_call(text: str) -> tuple[Send, bytes]:
    """Return the job and its payload, ready to send. Raises `InvalidInputError` if any part of the text is unknown."""
    try:
        stored = _decode_stored(text)
        job_id = stored.options.get("id", "")
        server = _decode_server(stored.envelope.pop("server", b"null"))
        top = _loaded(stored, max(0, wall_clock_ms() - stored.added_ms), job_id)
        receipt = receipt_of(stored.envelope, job_id, stored.added_ms)
    except (msgspec.MsgspecError, InvalidInputError, RecursionError) as error:
        raise InvalidInputError(f"this version of EchoMQ cannot read the stored call: {cut(str(error))}") from None
    return replace(top.job, options=replace(top.job.options, receipt=receipt, added_for=server)), top.payload


def _loaded(stored: _Job, waited_ms: int, job_id: str) -> Planned:
    if unknown := stored.options.keys() - _OUTSIDE_ENVELOPE:
        raise InvalidInputError(f"unknown option {min(unknown)!r}")
    members = {name: msgspec.json.decode(stored.envelope[name]) for name in stored.envelope.keys() & _IN_ENVELOPE}
    options = stored_options(members | stored.options)
    if not (stored.children or stored.shares):  # a parent's delay and expiry count from when its children end
        options = _subtract_wait(options, waited_ms)
    name = msgspec.json.decode(stored.envelope.get("job", b"null"), type=str)
    queue, payload = options.queue or "", msgspec.json.encode(stored.envelope)
    options.admit(queue, job_id, payload)  # validate now, because an error later would stop a whole batch
    children = tuple(_loaded(child, waited_ms, job_id) for child in stored.children)
    return Planned(Send(name, queue, options, REMEMBER_MS, children), payload, stored.on_death, stored.shares)


def _subtract_wait(options: SendOptions, waited_ms: int) -> SendOptions:
    """Adjust a stored call's options for the time that it has waited to be sent.

    That time is subtracted from the delay. If it exceeds the delay, the excess is subtracted from `expires`.
    """
    if options.when.at_ms is not None or (options.when.delay_ms is None and options.expires_ms is None):
        return options
    left_ms = (options.when.delay_ms or 0) - waited_ms
    expires_ms = None if options.expires_ms is None else options.expires_ms + min(0, left_ms)
    return replace(options, when=RunAt(delay_ms=left_ms if left_ms > 0 else None), expires_ms=expires_ms)
