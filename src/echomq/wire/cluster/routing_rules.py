"""Rules that both routers share: where a call goes, and how to retry one that certainly did not run (protocol §11).

| why it did not run           | what happens                                                  |
|------------------------------|---------------------------------------------------------------|
| MOVED                        | the map is corrected, and the call is resent immediately      |
| ASK, TRYAGAIN                | its slot is migrating, so it waits. ASK is never followed     |
| LOADING, BUSY and the like   | it waits                                                      |
| CLUSTERDOWN, READONLY, down  | it waits while another node is asked for the map              |
"""

from __future__ import annotations

import time
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from echomq.protocol.call import Call, Reply
from echomq.protocol.cluster_nodes import SLOT_RANGES
from echomq.protocol.errors import (
    HALF_MOVED,
    NODE_REFUSALS,
    NOT_HERE,
    UNSERVED,
    DisconnectedError,
    EchoMQError,
    Refusal,
    ServerError,
    refusal_of,
)
from echomq.protocol.guard_key import guarded
from echomq.wire.call_hash_slots import slot_for
from echomq.wire.call_kinds import is_housekeeping
from echomq.wire.cluster.node_state import NodeState
from echomq.wire.cluster.slot_map import REFRESH_EVERY_S, SlotMap
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.outage import Outage
from echomq.wire.pipeline import PendingCall, ReplyTarget
from echomq.wire.resp import pack

S = TypeVar("S", bound=ReplyTarget)

HOME_WAIT_S: Final = 0.25
"""How long a call waits for a housekeeping call that precedes it.

Housekeeping runs on the home node, which stores the keys that all queues share, and that node may be down.
"""

_MOVED_AGAIN_S: Final = 0.01
_MAX_PAUSE_S: Final = 0.2


class RoutedCall(PendingCall[S]):
    """A pending call that is prepared for a cluster, with the hash slot that it is routed by."""

    __slots__ = ("slot",)

    slot: int


def did_not_run(error: EchoMQError) -> bool:
    """Return whether the call that got this error from a node can be sent again."""
    if isinstance(error, ServerError):
        return refusal_of(error) in {Refusal.HELD_BACK, *NODE_REFUSALS}
    return isinstance(error, DisconnectedError) and not error.sent


class RoutingRules:
    """Makes the routing and retry decisions for one connector's router."""

    def __init__(self, slots: SlotMap, options: ConnectorOptions) -> None:
        self._slots = slots
        self._options = options

    def routed(
        self, call: Call[Any], waiter: S | None, timeout: float | None, *, ordered: bool = True
    ) -> RoutedCall[S]:
        """Prepare `call` for the cluster."""
        slot = self._slots.healthy_slot() if _any_node_answers(call) else slot_for(call)
        if call is SLOT_RANGES:
            call = replace(call, decode=self._read_ranges)
        # `guarded` would wrap a SCAN in a script. Skip that if the cluster has only one primary, because a hosted
        # service may refuse such a script.
        elif not (call.command == "SCAN" and self._slots.has_one_primary):
            call = guarded(call)
        entry = RoutedCall(call, waiter, pack(call), timeout, ordered=ordered)
        entry.slot = slot
        return entry

    def _read_ranges(self, reply: Reply) -> object:
        ranges = SLOT_RANGES.decode(reply)
        self._slots.record_ranges(ranges, self._slots.home)
        return ranges

    def retry_in_s(self, entry: RoutedCall[Any], node: NodeState, error: EchoMQError) -> float | None:
        """Record why `entry` did not run on `node`. Return the delay before a retry, or None to give up."""
        slots, options, now = self._slots, self._options, time.monotonic()
        refusal = refusal_of(error)
        if refusal is Refusal.HELD_BACK:
            return 0.0
        outage = _record_outage(node, refusal, now)
        own_limit_s = options.own_limit_s(entry.timeout)
        if is_first := not hasattr(entry, "tries_until"):
            entry.tries_until = now + (0 if is_housekeeping(entry.call) else min(outage.wait_s(options), own_limit_s))
        # A call must not fail just because the slot map was stale. So for a while after its retry time has run out, it
        # may still follow a MOVED reply or wait for a new map, unless the caller set a custom timeout.
        may_follow = now < entry.tries_until + (options.connect_s + options.call_timeout) * (
            own_limit_s == float("inf")
        )
        if isinstance(error, ServerError) and refusal is Refusal.MOVED:
            entry.slot = slots.record_moved(error.reply, node)
        elif _any_node_answers(entry.call):
            entry.slot = slots.healthy_slot()
        if refusal is Refusal.MOVED or slots.owners[entry.slot] is not node:
            return 0.0 if is_first else _MOVED_AGAIN_S if may_follow else None
        awaits_map = False
        if refusal is None or refusal in NOT_HERE | UNSERVED:
            node.troubled_at = now
            awaits_map = may_follow and slots.refreshed_at < entry.tries_until - REFRESH_EVERY_S
            slots.refresh_soon()
        if now < entry.tries_until:
            return min(outage.pause_s(), _MAX_PAUSE_S, entry.tries_until - now)
        return _MOVED_AGAIN_S if awaits_map else None


def _any_node_answers(call: Call[object]) -> bool:
    is_about_no_data = call.command in ("PING", "HELLO", "COMMAND", "TIME") or call.verb == SLOT_RANGES.verb
    return is_about_no_data and call.home in ("", "emq")


def _record_outage(node: NodeState, refusal: Refusal | None, now: float) -> Outage:
    """Record a refusal, and return the `Outage` that limits how long the call keeps retrying.

    A hash slot that is being migrated does not count as an outage of its node.
    """
    if refusal is None:
        return node
    if refusal in NOT_HERE | HALF_MOVED:
        node.refusing = None
        return Outage()
    outage = node.refusing = node.refusing or Outage()
    outage.record_failure(now)
    return outage
