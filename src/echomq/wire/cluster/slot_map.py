"""Maps each hash slot to its primary. All of a process's connectors to a cluster share one map.

The map is not refreshed on a timer. A MOVED reply corrects one slot, and if a node is down or cut off, a background
thread fetches the map from another node.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeAlias, cast

from echomq.helpers.forks import on_fork
from echomq.helpers.once import Once
from echomq.protocol.call import Call
from echomq.protocol.cluster_nodes import IS_CLUSTER, SLOT_RANGES, AnnouncedNode, SlotRange
from echomq.protocol.errors import DENIED, ConnectError, EchoMQError, ServerError, decode_refusal, refusal_of
from echomq.wire.call_hash_slots import HOME_SLOT
from echomq.wire.cluster.node_state import NodeState
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.daemon_threads import start_thread
from echomq.wire.handshake import Handshake, NotReadyError, ServerRefusedError, greet_only
from echomq.wire.resp import raw
from echomq.wire.server_warnings import acl_advice
from echomq.wire.url import Target

_log: Final = logging.getLogger("echomq")

AskOnce: TypeAlias = Callable[[Target, Handshake, ConnectorOptions, Sequence[Call[object]]], list[object]]
"""A function that connects, runs the calls and disconnects.

It blocks, so the async connector reads the slot map in a thread.
"""

SLOTS: Final = 16_384
REFRESH_EVERY_S: Final = 0.1


class SlotMap:
    """The slot map of the cluster that `target` belongs to. It is thread-safe."""

    def __init__(self, target: Target, options: ConnectorOptions, ask_once: AskOnce) -> None:
        self.ask_once = ask_once
        self.target = target
        self._options = options
        self._seeds = [NodeState(seed, announced=False) for seed in target.seeds()]
        self._nodes = {seed.target.address: seed for seed in self._seeds}
        self._members: dict[tuple[str, int], NodeState] = {}  # the nodes, by announced host and port
        self._reached_as: dict[str, NodeState] = {}  # nodes that are reached at the URL's address, by node id
        self._ranges: Sequence[SlotRange] = ()
        self._replicas: set[NodeState] = set()
        self._uses_hostnames = False
        self._warning = Once()
        self._refreshing = threading.Lock()
        self.owners = [self._seeds[0]] * SLOTS
        self.last_answered: NodeState | None = None
        self.refreshed_at = float("-inf")
        """The start time of the last finished refresh, whether or not a node answered."""
        on_fork(self, type(self).after_fork)

    @property
    def home(self) -> NodeState:
        """The home node: the primary that stores the fence and the other keys that all queues share."""
        return self.owners[HOME_SLOT]

    @property
    def has_one_primary(self) -> bool:
        """Whether one node has every slot, as on a service that hides its shards."""
        return self.owners == [self.home] * SLOTS

    def healthy_slot(self) -> int:
        """Return a hash slot whose primary is not known to be down."""
        if not self.home.is_troubled:
            return HOME_SLOT
        a_slot_of = dict(zip(self.owners, range(SLOTS), strict=True))
        return next((slot for node, slot in a_slot_of.items() if not node.is_troubled), HOME_SLOT)

    def record_moved(self, reply: str, sender: NodeState) -> int:
        """Apply `MOVED slot host:port`, and return the slot."""
        slot, address = decode_refusal(reply)[1].split()
        host, _, port = address.rpartition(":")
        # If the node at the URL's address sent MOVED, that address doesn't always lead to the primary, so switch to the
        # primary's announced address.
        if sender in self._reached_as.values():
            self._reached_as = {}
            self.record_ranges(self._ranges, sender)
        node = self._members.get((host, int(port)))
        if node is None:
            self.refresh_soon()
            # If we cannot connect from the MOVED reply alone, keep the hash slot's old node until the map is refreshed.
            # The reply lacks the host name that TLS needs, and has no address for a node that announces none.
            if self._uses_hostnames or (host == "?" and self._members):
                return int(slot)
        elif self._warn_if_promoted(node):
            self._replicas.add(sender)
        self.owners[int(slot)] = node or self._node_at(host, int(port), sender)
        return int(slot)

    def record_ranges(self, ranges: Sequence[SlotRange], sender: NodeState) -> None:
        """Apply a full slot map. A slot that no node serves keeps its last primary."""
        announced = dict.fromkeys(node for slot_range in ranges for node in (slot_range.primary, *slot_range.replicas))
        members = {(node.host, node.port): self._node_for(node, sender) for node in announced}
        owners = self.owners.copy()
        for slot_range in ranges:
            primary = members[slot_range.primary.host, slot_range.primary.port]
            owners[slot_range.slots.start : slot_range.slots.stop] = [primary] * len(slot_range.slots)
            self._warn_if_promoted(primary)
            self._replicas.update(members[node.host, node.port] for node in slot_range.replicas)
        self.owners, self._members, self._ranges = owners, members or self._members, ranges

    def _warn_if_promoted(self, primary: NodeState) -> bool:
        """Log a failover if this primary was last known as a replica, and return whether it was."""
        if was_replica := primary in self._replicas:
            self._replicas.discard(primary)
            _log.warning("the cluster's replica %s is now a primary", primary.target.address)
        return was_replica

    def _node_for(self, node: AnnouncedNode, sender: NodeState) -> NodeState:
        return self._reached_as.get(node.id) or self._as_announced(node, sender)

    def _as_announced(self, node: AnnouncedNode, sender: NodeState) -> NodeState:
        by_name = bool(node.hostname and (self._options.tls or self.target.tls))
        self._uses_hostnames |= by_name
        return self._node_at(node.hostname if by_name else node.host, node.port, sender)

    def _node_at(self, host: str, port: int, sender: NodeState) -> NodeState:
        target = self.target.at(sender.target.host if host in ("", "?") else host, port)
        target = replace(target, other_hosts=tuple((seed.target.host, seed.target.port) for seed in self._seeds))
        return self._nodes.setdefault(target.address, NodeState(target, announced=True))

    def refresh_soon(self) -> None:
        """Refresh the map in a background thread, unless a refresh is running or has just finished."""
        if time.monotonic() - self.refreshed_at >= REFRESH_EVERY_S and self._refreshing.acquire(blocking=False):
            start_thread(self._refresh_quietly, "echomq-cluster")

    def _refresh_quietly(self) -> None:
        try:
            self.refresh()
        except EchoMQError as error:
            _log.debug("could not get the slot map from any node of the cluster: %s", error)
        finally:
            self._refreshing.release()

    def refresh(self, prefer: NodeState | None = None) -> NodeState:
        """Ask the nodes for the map until one answers, and return that node. Raises `ConnectError`.

        The nodes are asked in rotation, because a node that is cut off from the others has a stale map.
        """
        began = time.monotonic()
        nodes = dict.fromkeys((*self._seeds, *self._members.values()))
        prefer = prefer or next(iter(self._reached_as.values()), None)
        errors: list[ConnectError] = []
        first, *others = sorted(nodes, key=lambda node: (node.is_troubled, node is not prefer, node.asked_at))
        # If the first node is gone, all nodes may have new addresses. So ask the hosts of the URL next.
        others.sort(key=lambda node: (node.is_troubled, node not in self._seeds))
        try:
            for node in (first, *others):
                node.asked_at = time.monotonic()
                try:
                    self._ask(node)
                except ConnectError as error:
                    node.troubled_at = time.monotonic()
                    errors.append(error)
                else:
                    self.last_answered = node
                    return node
        finally:
            self.refreshed_at = began
        answered = next((error for error in errors if isinstance(error, NotReadyError | ServerRefusedError)), None)
        raise answered or ConnectError(f"no node of the cluster answered: {'; '.join(map(str, errors[:3]))}")

    def _ask(self, node: NodeState) -> None:
        target = node.target
        options = replace(self._options, patience=0, connect_timeout=node.connect_s(self._options))
        questions = IS_CLUSTER, SLOT_RANGES, raw("CLUSTER", "MYID")
        is_cluster, ranges, own_id = self.ask_once(target, greet_only(target, options.name), options, questions)
        if is_cluster is False and self.target.other_hosts:
            raise ServerRefusedError(
                f"{target.address} is not in cluster mode, but the URL names several hosts: name only the primary, "
                "or write valkey+sentinel:// if they are Sentinels"
            )
        if not isinstance(ranges, EchoMQError):
            self._use_answer(node, cast("list[SlotRange]", ranges), own_id)
            return
        self.owners = [node] * SLOTS  # without a map, send everything to this node and follow its MOVED replies
        if isinstance(ranges, ServerError) and refusal_of(ranges) in DENIED and self._warning.is_first():
            _log.warning("%s: failovers may be missed: %s%s", target.address, ranges.reply, acl_advice(target))

    def _use_answer(self, node: NodeState, ranges: list[SlotRange], own_id: object) -> None:
        served = sum(len(slot_range.slots) for slot_range in ranges)
        if not served or (served < SLOTS and not self._members):
            raise (NotReadyError if served or self._members else ServerRefusedError)(
                f"{node.target.address} belongs to a cluster that serves only {served} of {SLOTS} slots: assign every "
                "slot to a primary (valkey-cli --cluster create, or on a single node CLUSTER ADDSLOTSRANGE 0 16383), "
                "or start the server with cluster-enabled no"
            )
        first, *others = {slot_range.primary.id for slot_range in ranges}
        # If the cluster has only one primary, keep reaching it at the URL's address, which may be a Unix socket or a
        # forwarded port, until that address replies MOVED. But once the address that the primary announces has worked,
        # stay with it, because the URL's address may lead to a replica next time.
        is_sole = not others and node in self._seeds and own_id == first.encode()
        self._reached_as = (
            {first: node} if is_sole and self._as_announced(ranges[0].primary, node).never_reached else {}
        )
        self.record_ranges(ranges, node)

    def after_fork(self) -> None:
        """Replace the lock, which the parent's refresh thread may have held during the fork."""
        self._refreshing = threading.Lock()


class SubscriptionSource:
    """Picks the node to subscribe on: first the home node, then any that answers. All nodes get every message."""

    def __init__(self, slots: SlotMap) -> None:
        self._slots = slots
        self._prefer: NodeState | None = slots.home

    def prepare(self) -> Target:
        """Return the node to subscribe on."""
        prefer, self._prefer = self._prefer, None
        return self._slots.refresh(prefer).target

    def release(self) -> None:
        """Do nothing, because this source holds no resources."""
