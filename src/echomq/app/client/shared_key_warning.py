"""Warns a sender when two job functions use the same key or own id, so that one job can displace the other."""

from __future__ import annotations

import logging
from typing import Final

from msgspec.structs import replace

from echomq.app.payload.encoding import name_in
from echomq.identity.text import cut
from echomq.protocol.call import Call, Reply
from echomq.protocol.verbs.admission import Admitted, Options, sharer_in

log: Final = logging.getLogger("echomq")

_KEYS: Final = {"debounce": "debounce key", "throttle": "throttle key", "throttle_replace": "throttle key"}
_warned: Final = set[frozenset[str]]()


def warning_of_sharer(call: Call[Admitted], payload: bytes, options: Options) -> Call[Admitted]:
    """Wrap the call so that it warns if its key or own id is held by a job of a different function."""

    def decode(reply: Reply) -> Admitted:
        if other := sharer_in(reply):
            warn_of_sharer(name_in(payload, len(payload)) or "", other, options)
        return call.decode(reply)

    return replace(call, decode=decode)


def warn_of_sharer(name: str, other: str | None, options: Options) -> None:
    """Log the warning about a shared key, once for each pair of functions."""
    if other is None or other == name or (pair := frozenset((name, other))) in _warned:
        return
    _warned.add(pair)
    own_id = options.get("own_id")
    key_kind = "own_id" if own_id else _KEYS.get(options["dedup_way"], "deduplication key")
    log.warning(
        "jobs %r and %r share the %s %r, so one of them may never run: %s is shared by all jobs in the queue; if both "
        "should run, give each %s of its own",
        cut(other),
        cut(name),
        key_kind,
        cut(own_id or options["dedup"]),
        *(("an own_id", "one") if own_id else ("a key", "a key")),
    )
