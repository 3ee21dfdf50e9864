"""Reads what a primary, a Sentinel and a cluster's node say about replicas. Times are monotonic seconds."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

from echomq.protocol.fast_values import Record
from echomq.wire.resp import Answer, ErrorReply

_REPLICA: Final = re.compile(r"state=(\w+),offset=(\d+),lag=(\d+)")
_NODE: Final = re.compile(
    rb"^(?P<id>\S+) \S+ (?P<flags>\S+) (?P<primary>\S+) (?P<ping>\d+) (?P<pong>\d+) \S+ \S+(?P<slots> \S)?",
    re.MULTILINE,
)
"""A line of `CLUSTER NODES`. `ping` is the time of the unanswered ping or 0, and `pong` that of the last answer."""
_TOGETHER_S: Final = 5.0
"""The silences of Sentinels that one split has cut off differ by less than this."""


class AttachedReplicas(Record, frozen=True):
    """The replicas that are connected to a primary. A lag is a silence in whole seconds, normally 0 or 1."""

    lags: tuple[int, ...] = ()
    """The lag of each replica that is online and has acknowledged data."""
    new_lags: tuple[int, ...] = ()
    """The lag of each other one that is online. It has only just connected, or still loads its first data."""
    syncing: int = 0
    """How many are not online, because they wait for their first data or receive it. So does a backup with `--rdb`."""

    @property
    def online(self) -> int:
        """How many replicas `WAIT` can count."""
        return len(self.lags) + len(self.new_lags)


class Witnesses(Record, frozen=True):
    """What the Sentinels or the cluster know about a primary. The defaults mean that they have said nothing."""

    majority_at: float = -inf
    """When the primary was last in touch with so many Sentinels or primaries that the others could not replace it."""
    replicas_at: tuple[float, ...] = ()
    """When each replica that they know of last answered, whether it is connected to the primary or not."""


NO_WITNESSES: Final = Witnesses(majority_at=inf)
"""Stands for the witnesses where there are none, as behind a single address. A split is then never suspected."""


def attached_replicas(info: Mapping[str, str]) -> AttachedReplicas:
    """Return the replicas that `INFO replication` lists."""
    found = [match.groups() for value in info.values() if (match := _REPLICA.search(value))]
    online = [(offset != "0", int(lag)) for state, offset, lag in found if state == "online"]
    lags = tuple(lag for has_data, lag in online if has_data)
    return AttachedReplicas(lags, tuple(lag for has_data, lag in online if not has_data), len(found) - len(online))


def sentinels_silence_s(silences_s: Sequence[float], quorum: int) -> float:
    """Return how long ago a Sentinel had heard from enough others to rule out a failover, given each one's silence."""
    ordered = sorted([0.0, *silences_s])
    # A failover needs a majority, so half of the Sentinels rule it out. But Sentinels that were replaced stay listed
    # for ever, so fewer than half may be alive. A quorum will do then.
    enough = min((len(ordered) + 1) // 2, max(quorum, 2))
    # Sentinels are replaced a few at a time. If a majority has fallen silent together, it has been cut off instead.
    majorities = zip(ordered, ordered[len(ordered) // 2 :], strict=False)
    return max([ordered[enough - 1], *(least for least, most in majorities if most - least < _TOGETHER_S)])


def cluster_witnesses(asked_at: float, clock: Answer, nodes: Answer) -> Witnesses:
    """Return the witnesses of a primary from its replies to `TIME` and `CLUSTER NODES`.

    A hosted service may make up its list of nodes. If that doesn't mark this node, or has no times, it shows nothing.
    """
    match clock, nodes:
        case [bytes(seconds), bytes(micros)], bytes(text):
            offset_s = asked_at - int(seconds) - int(micros) / 1e6
        case (ErrorReply(), _) | (_, ErrorReply()):
            return Witnesses()
        case _:
            return NO_WITNESSES
    rows = list(_NODE.finditer(text))
    own = next((row for row in rows if b"myself" in row["flags"]), None)
    others = [row for row in rows if row is not own]
    if own is None or not any(int(row["ping"]) or int(row["pong"]) for row in others):
        return NO_WITNESSES
    voters_at = sorted(asked_at if row is own else offset_s + int(row["pong"]) / 1_000 for row in rows if row["slots"])
    pings = (int(row["ping"]) for row in others if row["primary"] == own["id"])
    replicas_at = (offset_s + ping / 1_000 if ping else asked_at for ping in pings)
    return Witnesses(voters_at[len(voters_at) // 2] if voters_at else -inf, tuple(replicas_at))
