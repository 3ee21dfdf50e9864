"""Pairs the calls of a resumed `gather` with the children that an earlier run has sent, whatever their order.

A call is known by its fingerprint (protocol §15), whose three parts go from what it is to what may only be chance.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections import deque
from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Final, cast

import msgspec

from echomq.app.jobs.job_function import Bound
from echomq.app.payload.encoding import decode, decode_body

_CALL: Final = 12
_PART: Final = 4
"""The characters of a fingerprint's first part, and of each further one."""
_LEVELS: Final = 32
"""How deep in an argument lists are sorted."""

_encode: Final = msgspec.json.Encoder(order="sorted").encode


def fingerprint(*calls: Bound[Any]) -> str:
    """Digest the job and its arguments; then the queue, the lane and the caller's `meta`; then the order of lists.

    The last part also has the unset fields of models. A flow is all of its calls.
    """
    what, where, order = (b"\n".join(part) for part in zip(*map(_parts, calls), strict=True))
    return _digest(what, _CALL) + _digest(where, _PART) + _digest(order, _PART)


def _parts(call: Bound[Any]) -> tuple[bytes, bytes, bytes]:
    sent = decode(call.encoded)
    if sent.codec is not None and (codec := call.job.mq.codecs.get(sent.codec)) is not None:
        sent = decode_body(sent, codec)  # encryption gives other bytes each time
    arguments = [*sent.args, sent.kwargs]
    return (
        b",".join([sent.job.encode(), *map(_unordered, arguments)]),
        _encode([call.queue, call.options.lane, (call.options.before_hooks or call.options).meta]),
        _encode([*arguments, sent.unset] if sent.unset else arguments),
    )


def paired(sent: Sequence[str], now: Sequence[str]) -> list[int] | None:
    """For each fingerprint of `now`, return the place of its own in `sent`. None if they are not the same calls."""
    places: dict[int, int] = {}
    for length in (_CALL + 2 * _PART, _CALL + _PART, _CALL):
        taken, free = set(places.values()), dict[str, deque[int]]()
        for place, each in enumerate(sent):
            if place not in taken:
                free.setdefault(each[:length], deque()).append(place)
        for index, each in enumerate(now):
            if index not in places and (alike := free.get(each[:length])):
                places[index] = alike.popleft()
        if len(places) == len(now):
            return [places[index] for index in range(len(now))]
    return None


def _digest(data: bytes, characters: int) -> str:
    return urlsafe_b64encode(sha256(data).digest())[:characters].decode()


def _unordered(value: object, levels: int = _LEVELS) -> bytes:
    """Like JSON, but with sorted lists: a set is sent as a list, in an order that differs from process to process."""
    if levels and isinstance(value, list):
        return b"[%b]" % b",".join(sorted([_unordered(each, levels - 1) for each in cast("list[object]", value)]))
    if levels and isinstance(value, dict):
        items = sorted(cast("dict[str, object]", value).items())
        return b"{%b}" % b",".join([b"%b:%b" % (_encode(key), _unordered(each, levels - 1)) for key, each in items])
    return _encode(value)  # pyright: ignore[reportUnknownArgumentType]
