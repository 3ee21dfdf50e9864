"""The error replies that mean "not here" or "not now". The call did not run, so it can be sent again (protocol §11)."""

from __future__ import annotations

from typing import Final

from echomq.protocol.call import Call
from echomq.protocol.keys import NODE_PREFIX, VERSION
from echomq.protocol.replies import ignored

NOT_HERE: Final = ("READONLY ", "UNBLOCKED ", "MASTERDOWN ", "MOVED ")
"""The server is no longer the primary: connect again."""

NOT_NOW: Final = ("LOADING ", "BUSY ", "MISCONF ", "NOREPLICAS ", "CLUSTERDOWN The cluster is down")
"""Ask the same server again."""

LOGGED_OUT: Final = ("NOAUTH ", "ERR Protocol error: unauthenticated")
"""The connection's token has expired, and nothing more runs on it: connect again."""

HALF_MOVED: Final = ("ASK ", "TRYAGAIN ")
"""The call's slot is on its way to another node of the cluster: ask the same node again."""

NODE_REFUSALS: Final = (*NOT_HERE, *NOT_NOW, *HALF_MOVED, "CLUSTERDOWN ")
"""All that a cluster's router deals with."""

HELD_BACK: Final = "not sent, because the node refused a call for another slot"
"""Stands in for a reply, between a node's pipeline and the router."""

KEEPALIVE: Final = Call("keepalive", (), (), ignored, command="PING")
"""Sent on a quiet subscribed connection, to find out whether it is dead."""

NODE_KEEPALIVE: Final = Call("keepalive", (VERSION,), (), ignored, command="EXISTS")
"""The same on a cluster. A node that is cut off or was removed gets no messages, and answers this with CLUSTERDOWN."""

IDLE_S: Final = 5.0
"""A proxy may forget an idle connection without a word. After so many seconds, a ping goes before the next call."""

_READS: Final = frozenset(
    {
        *("DBSIZE", "EXISTS", "GET", "GETRANGE", "HELLO", "HEXISTS", "HGET", "HGETALL", "HLEN", "HMGET", "HSCAN"),
        *("INFO", "LLEN", "LRANGE", "SCAN", "SCARD", "SISMEMBER", "TIME", "ZCARD", "ZCOUNT", "ZRANGE", "ZSCAN"),
    }
)
"""The plain commands by which verbs read."""


def is_housekeeping(call: Call[object]) -> bool:
    """Return whether this is a connector's own call, which is never worth making its users wait for."""
    return call is KEEPALIVE or (bool(call.keys) and call.keys[0].startswith(NODE_PREFIX))


def writes(call: Call[object]) -> bool:
    """Return whether the call's script is declared as writing."""
    first_line = "" if call.script is None else call.script.source.partition("\n")[0]
    return first_line.startswith("#!lua") and "no-writes" not in first_line


def only_reads(call: Call[object]) -> bool:
    """Return whether the call surely changes nothing, so that it can be sent again even if it has run."""
    if call.script is None:
        return call.command in _READS and call is not NODE_KEEPALIVE
    return "no-writes" in call.script.source.partition("\n")[0]
