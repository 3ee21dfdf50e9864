"""A call as text, to be sent later by any process (protocol §14). Sending it again makes no second job.

It keeps every option of `OPTIONS` that it does not refuse, so a new option needs no change here.
"""

from __future__ import annotations

from typing import Any, Final, Literal, get_type_hints

import msgspec
from msgspec.structs import replace

from echomq.app.client.send_options import OPTIONS, Place, RunAt, SendOptions
from echomq.app.client.sending import Send
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import mint, wall_clock_ms
from echomq.identity.text import cut

REMEMBER_MS: Final = 3_600_000
"""The least `result_ttl` of a stored call: a repeat is known as one while the result is kept."""

_REFUSED: Final = [each for each in OPTIONS if each.name in ("debounce_or_throttle", "dedup", "own_id")]
"""The server may answer these with another job, whose id is not the one that was handed out."""
_IN_ENVELOPE: Final = [each.name for each in OPTIONS if each.place is Place.ENVELOPE and each not in _REFUSED]
_BESIDE: Final = [each.name for each in OPTIONS if each.place is not Place.ENVELOPE and each not in _REFUSED]
_TYPES: Final = get_type_hints(SendOptions)


class _Stored(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    v: Literal[1]
    added_ms: int
    options: dict[str, Any]
    envelope: dict[str, msgspec.Raw]


def store_call(job: Send, payload: bytes) -> tuple[Send, str]:
    """Return the job with its id and its raised `result_ttl`, and its text. `payload` has no expiry yet."""
    options = job.options
    for each in _REFUSED:
        if getattr(options, each.name) is not None:
            raise InvalidInputError(
                f"job {job.name!r} has {each.noun}, which the outbox does not take: leave out {each.how_given}"
            )
    options = replace(options, id=options.id or mint(), queue=job.queue, lane_by=None)  # `lane` has its value
    envelope = msgspec.json.decode(payload, type=dict[str, msgspec.Raw])
    if job.result_ttl_ms < REMEMBER_MS:
        envelope["result_ttl_ms"] = msgspec.Raw(b"%d" % REMEMBER_MS)
    beside = {name: value for name in _BESIDE if (value := getattr(options, name)) is not None}
    text = msgspec.json.encode(_Stored(1, wall_clock_ms(), beside, envelope)).decode()
    return Send(job.name, job.queue, options, max(job.result_ttl_ms, REMEMBER_MS)), text


def load_call(text: str) -> tuple[Send, bytes]:
    """Return the job and its payload, for sending now. Raises `InvalidInputError` unless all of the text is known."""
    try:
        stored = msgspec.json.decode(text, type=_Stored)
        if unknown := stored.options.keys() - _BESIDE:
            raise InvalidInputError(f"it has the option {min(unknown)!r}")
        values = {name: msgspec.convert(value, _TYPES[name]) for name, value in stored.options.items()}
        for name in stored.envelope.keys() & _IN_ENVELOPE:
            values[name] = stored.envelope[name] if name == "meta" else msgspec.json.decode(stored.envelope[name])
        options = _after(SendOptions(**values), max(0, wall_clock_ms() - stored.added_ms))
        name = msgspec.json.decode(stored.envelope.get("job", b"null"), type=str)
        queue, payload = options.queue or "", msgspec.json.encode(stored.envelope)
        options.admit(queue, options.id or "", payload)  # what it refuses would stop a whole batch
    except (msgspec.MsgspecError, InvalidInputError) as error:
        raise InvalidInputError(f"this version of EchoMQ cannot read the stored call: {cut(str(error))}") from None
    return Send(name, queue, options, REMEMBER_MS), payload


def _after(options: SendOptions, waited_ms: int) -> SendOptions:
    """Take the time since the call was stored off its delay, and what is left over off its `expires`."""
    if options.when.at_ms is not None:
        return options
    left_ms = (options.when.delay_ms or 0) - waited_ms
    expires_ms = None if options.expires_ms is None else options.expires_ms + min(0, left_ms)
    return replace(options, when=RunAt(delay_ms=left_ms if left_ms > 0 else None), expires_ms=expires_ms)
