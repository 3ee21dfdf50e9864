"""Pairs the calls of a resumed `gather` with the children that an earlier run has sent, whatever their order.

A call is identified by its fingerprint (protocol §15). Its first three parts go from the most significant (the job and
its arguments) to the least (the order of lists, which may be accidental). The fourth is for calls that can't be paired.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections import deque
from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Any, Final, cast

import msgspec

from echomq.app.jobs.job_function import Bound
from echomq.app.payload.encoding import decode, decode_body

_FIRST_PART_CHARS: Final = 12
_OTHER_PART_CHARS: Final = 4
"""The length in characters of a fingerprint's second, third and fourth part."""
_FORM: Final = slice(_FIRST_PART_CHARS + 2 * _OTHER_PART_CHARS, None)
_MAX_SORT_DEPTH: Final = 32
"""The maximum nesting depth at which lists in an argument are sorted."""

_encode: Final = msgspec.json.Encoder(order="sorted").encode


def fingerprint(*calls: Bound[Any]) -> str:
    """Return a call's fingerprint, which consists of four hashes. For a flow, pass all of its calls.

    The first hash covers the job's name and arguments, ignoring the order of lists. The second covers the queue, the
    lane and the `meta` that the caller gave. The third covers the order of lists and the unset fields of models. The
    fourth covers the call's *form*: the job's name, the number of arguments, and the names of keywords and fields.
    """
    identity, *others = (b"\n".join(part) for part in zip(*map(_parts, calls), strict=True))
    return _digest(identity, _FIRST_PART_CHARS) + "".join(_digest(part, _OTHER_PART_CHARS) for part in others)


def _parts(call: Bound[Any]) -> tuple[bytes, ...]:
    sent = decode(call.encoded)
    if sent.codec is not None and (codec := call.job.mq.codecs.get(sent.codec)) is not None:
        sent = decode_body(sent, codec)  # hash the plaintext, since encryption gives different bytes each time
    arguments = [*sent.args, sent.kwargs]
    return (
        b",".join([sent.job.encode(), *map(_unordered, arguments)]),
        _encode([call.queue, call.options.lane, (call.options.before_hooks or call.options).meta]),
        _encode([*arguments, sent.unset] if sent.unset else arguments),
        _encode([sent.job, *(sorted(set(_field_names(argument))) for argument in arguments)]),
    )


def paired(sent: Sequence[str], now: Sequence[str]) -> list[int] | None:
    """For each fingerprint in `now`, return the index of its match in `sent`. Return None if the calls differ."""
    places: dict[int, int] = {}
    for length in (_FIRST_PART_CHARS + 2 * _OTHER_PART_CHARS, _FIRST_PART_CHARS + _OTHER_PART_CHARS, _FIRST_PART_CHARS):
        taken, free = set(places.values()), dict[str, deque[int]]()
        for place, digest in enumerate(sent):
            if place not in taken:
                free.setdefault(digest[:length], deque()).append(place)
        for index, digest in enumerate(now):
            if index not in places and (alike := free.get(digest[:length])):
                places[index] = alike.popleft()
        if len(places) == len(now):
            return [places[index] for index in range(len(now))]
    return None


def has_other_values(sent: Sequence[str], now: Sequence[str]) -> bool:
    """Whether a call differs from the one sent in its place, but has a form that was sent. Others mean new code."""
    forms = {digest[_FORM] for digest in sent}
    return any(
        digest[:_FIRST_PART_CHARS] != before[:_FIRST_PART_CHARS] and digest[_FORM] in forms
        for before, digest in zip(sent, now, strict=True)
    )


def _field_names(value: object) -> Iterator[str]:
    """Yield the keys of a value's dicts at any depth, except those that can only be data, such as ids and dates."""
    unread: list[Any] = [value]
    for part in unread:
        if isinstance(part, dict):
            yield from filter(str.isidentifier, cast("dict[str, object]", part))
            unread += part.values()
        elif isinstance(part, list):
            unread += part


def _digest(data: bytes, characters: int) -> str:
    return urlsafe_b64encode(sha256(data).digest())[:characters].decode()


def _unordered(value: object, levels: int = _MAX_SORT_DEPTH) -> bytes:
    """Encode a value as JSON with its lists sorted, since a set is sent as a list whose order differs by process."""
    if levels and isinstance(value, list):
        return b"[%b]" % b",".join(sorted([_unordered(item, levels - 1) for item in cast("list[object]", value)]))
    if levels and isinstance(value, dict):
        items = sorted(cast("dict[str, object]", value).items())
        return b"{%b}" % b",".join([b"%b:%b" % (_encode(key), _unordered(item, levels - 1)) for key, item in items])
    return _encode(value)  # pyright: ignore[reportUnknownArgumentType]
