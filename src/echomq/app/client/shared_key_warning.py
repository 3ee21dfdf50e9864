"""Warns a sender that two functions use one debounce or throttle key, so that one takes the other's place."""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Final

from echomq.app.payload.encoding import name_in
from echomq.identity.text import cut
from echomq.protocol.call import Call, Reply
from echomq.protocol.verbs.admission import Admitted, Debounce, Throttle, sharer_in

log: Final = logging.getLogger("echomq")

_warned: Final = set[frozenset[str]]()


def warning_of_sharer(call: Call[Admitted], payload: bytes, key: Debounce | Throttle) -> Call[Admitted]:
    """Return the call, made to log once for each pair of functions that the server finds under one key."""

    def decode(reply: Reply) -> Admitted:
        if other := sharer_in(reply):
            _warn(name_in(payload, len(payload)) or "", other, key)
        return call.decode(reply)

    return replace(call, decode=decode)


def _warn(name: str, other: str, key: Debounce | Throttle) -> None:
    if (pair := frozenset((name, other))) in _warned:
        return
    _warned.add(pair)
    log.warning(
        "jobs %r and %r share the %s key %r, so one of them may never run: a key belongs to the whole queue; "
        "if both should run, give each a key of its own",
        *(cut(other), cut(name), type(key).__name__.lower(), cut(key.key)),
    )
