"""Classifies calls as housekeeping, writing or read-only, so that a connector knows whether to retry or await them."""

from __future__ import annotations

from typing import Final

from echomq.protocol.call import Call
from echomq.protocol.keys import NODE_PREFIX, VERSION
from echomq.protocol.replies import ignored

KEEPALIVE: Final = Call("keepalive", (), (), ignored, command="PING")
"""Sent on a quiet subscribed connection, to find out whether it is dead."""

NODE_KEEPALIVE: Final = Call("keepalive", (VERSION,), (), ignored, command="EXISTS")
"""The keepalive call for a cluster's node.

A node that is cut off or removed from the cluster receives no published messages. This call detects that, because such
a node answers it with CLUSTERDOWN.
"""

WRITE_CHECK: Final = "write check"
"""The verb of a call that asks whether the server accepts writes. Its refusal is the answer, so it is not retried."""

SLOT_CHECK: Final = "slot check"
"""The verb of a read that asks whether a hash slot is moving. It is not retried either."""

ADVISORY_READ: Final = "advisory read"
"""The verb of a read that its caller can do without, so that it is not worth waiting for in an outage."""

IDLE_S: Final = 5.0
"""After this many idle seconds, ping before the next call, because a proxy may have silently dropped the connection."""

_READS: Final = frozenset(
    {
        "DBSIZE",
        "EXISTS",
        "GET",
        "GETRANGE",
        "HELLO",
        "HEXISTS",
        "HGET",
        "HGETALL",
        "HLEN",
        "HMGET",
        "HSCAN",
        "INFO",
        "LLEN",
        "LRANGE",
        "SCAN",
        "SCARD",
        "SISMEMBER",
        "TIME",
        "ZCARD",
        "ZCOUNT",
        "ZRANGE",
        "ZSCAN",
    }
)
"""The read-only plain commands that verbs use."""


def is_housekeeping(call: Call[object]) -> bool:
    """Return whether this is a keepalive, a node lease or a check. Users should not wait for its retries."""
    return (
        call is KEEPALIVE
        or call.verb in (WRITE_CHECK, SLOT_CHECK, ADVISORY_READ)
        or (bool(call.keys) and call.keys[0].startswith(NODE_PREFIX))
    )


def writes(call: Call[object]) -> bool:
    """Return whether the call's script is declared as writing."""
    first_line = "" if call.script is None else call.script.source.partition("\n")[0]
    return first_line.startswith("#!lua") and "no-writes" not in first_line


def only_reads(call: Call[object]) -> bool:
    """Return whether the call surely changes nothing, so that it can be sent again even if it has run."""
    if call.script is None:
        return call.command in _READS and call is not NODE_KEEPALIVE
    return call.script.name == "check_send" or "no-writes" in call.script.source.partition("\n")[0]
