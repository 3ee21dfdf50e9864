"""Finds the primaries that have no replica in sync, although their Sentinels or their cluster know of one.

A failover to such a replica loses jobs, while sends succeed until then. Whatever can't be read counts as sound.
For a worker's repeated check, see `worker/checks/replica_watch.py`.
"""

from __future__ import annotations

import time
from typing import Final, TypeVar

from msgspec.structs import replace

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.cluster_nodes import SLOT_RANGES
from echomq.protocol.composition import together
from echomq.protocol.errors import NODE_REFUSALS, EchoMQError, refusal_of
from echomq.protocol.keys import key_in
from echomq.protocol.replies import text_of
from echomq.wire import AsyncConnector, Connector
from echomq.wire.call_kinds import ADVISORY_READ
from echomq.wire.replica_reports import attached_replicas
from echomq.wire.server_choice import primary_finder
from echomq.wire.server_warnings import parse_info

T = TypeVar("T")

_REFUSAL_PAUSE_S: Final = 3_600
"""How long a refused command is not repeated, so that it doesn't fill the server's ACL log."""


def no_replica_warning(primary: str) -> str:
    """Describe one of the primaries that `ReplicaCheck` has found."""
    return (
        f"the primary {primary} has no replica in sync, so a failover would lose jobs or fail. If that lasts, read the "
        "replica's log. If you have removed the replica, run SENTINEL RESET on every Sentinel, or CLUSTER FORGET on "
        "every node"
    )


def _is_alone(reply: Reply) -> bool:
    info = parse_info(reply)
    is_primary = info.get("role") == "master" and "connected_slaves" in info
    return is_primary and not attached_replicas(info).online


_IS_ALONE: Final = Call(ADVISORY_READ, (), ("replication",), _is_alone, command="INFO")
_NODES: Final = Call(ADVISORY_READ, (), ("NODES",), text_of, command="CLUSTER")


class ReplicaCheck:
    """Looks for primaries without a replica. It sends nothing to a single server, and never raises."""

    def __init__(self) -> None:
        self._refused_until_s: dict[Call[object], float] = {}

    def primaries_without_replica(self, conn: Connector | AsyncConnector) -> Plan[list[str]]:
        """Return the Sentinels' name for the primary, or the addresses of a cluster's primaries."""
        homes: dict[str, str] = {}
        if conn.is_cluster:
            homes = yield from self._primaries_with_known_replica()
        elif (service := conn.internal_service) is not None and primary_finder(service).knows_replica:
            homes = {service.name: "emq"}
        answers = yield from together(self._ask(replace(_IS_ALONE, home=home)) for home in homes.values())
        return [primary for primary, is_alone in zip(homes, answers, strict=True) if is_alone]

    def _primaries_with_known_replica(self) -> Plan[dict[str, str]]:
        """Return a `Call.home` for each such primary of a cluster, by address."""
        ranges = (yield from self._ask(SLOT_RANGES)) or []
        followed = {slot_range.primary.id for slot_range in ranges if slot_range.replicas}
        # The slot map omits a replica that is down, or has received nothing since its start. The list of nodes has
        # them all, with the id of their primary in the fourth column, but not every user may read it.
        if any(slot_range.primary.id not in followed for slot_range in ranges):
            nodes = (yield from self._ask(_NODES)) or ""
            followed.update(primary_id for line in nodes.splitlines() for primary_id in line.split()[3:4])
        return {
            f"{slot_range.primary.host}:{slot_range.primary.port}": key_in(slot_range.slots)
            for slot_range in ranges
            if slot_range.primary.id in followed
        }

    def _ask(self, call: Call[T]) -> Plan[T | None]:
        """Return the answer, or None if there is none."""
        if time.monotonic() < self._refused_until_s.get(call, 0):
            return None
        try:
            answer: T = yield call
        except EchoMQError as error:
            if refusal_of(error) not in {None, *NODE_REFUSALS}:  # an outage may end at any time
                self._refused_until_s[call] = time.monotonic() + _REFUSAL_PAUSE_S
            return None
        return answer
