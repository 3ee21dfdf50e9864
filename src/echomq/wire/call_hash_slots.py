"""Decides which hash slot a call is routed by, and which calls to a node may share a round trip."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from echomq.protocol.call import Call
from echomq.protocol.keys import VERSION, slot_of
from echomq.wire.call_kinds import writes

HOME_SLOT: Final = slot_of(VERSION)
"""The hash slot of the keys that all queues share: the fence, the id node leases and the index of queues."""

_MAX_KEY_LENGTH: Final = 1_024


def slot_for(call: Call[object]) -> int:
    """Return the call's slot. For a raw command this is a guess, which the server corrects with MOVED."""
    if call.keys or call.home:
        return call.slot
    for word in call.args:
        if isinstance(word, str | bytes) and len(word) <= _MAX_KEY_LENGTH:
            text = word if isinstance(word, str) else word.decode("utf-8", "replace")
            if "{" in text and "}" in text:
                return slot_of(text)
    return HOME_SLOT


def first_to_wait(sent: Iterable[Call[object]], unsent: Iterable[tuple[Call[object], bool]]) -> int | None:
    """Return the index of the first call in `unsent` that must wait for an earlier call's reply, or None.

    A plain command (not a script) that must stay in order has to wait if an earlier script that writes to the same hash
    slot is still unanswered. While a hash slot is being migrated, the server refuses scripts but runs plain commands,
    so the command would overtake the script. Scripts are refused because they declare a guard key, which never exists.
    """
    written: set[int] = set()
    earlier = iter(sent)
    scripts: list[Call[object]] = []
    for index, (call, ordered) in enumerate(unsent):
        if call.script is not None:
            scripts.append(call)
        elif ordered:
            written.update(previous.slot for previous in (*earlier, *scripts) if writes(previous))
            scripts.clear()
            if written and slot_for(call) in written:
                return index
    return None
