"""A cluster of one or three primaries on loopback."""

from __future__ import annotations

import time
from binascii import crc_hqx
from contextlib import ExitStack
from itertools import count
from typing import Any

from support.deployments.nodes import Deployment, Node
from support.servers import Kind

_RANGES = {1: ("0-16383",), 3: ("0-5460", "5461-10922", "10923-16383")}


def slot_of(queue: str) -> int:
    """Return a queue's hash slot. The keys that all queues share are in `slot_of("emq")`."""
    return crc_hqx(queue.encode(), 0) % 16384


class ClusterServers(Deployment):
    """A cluster of `shards` primaries with `replicas` replicas each. The primaries come first in `nodes`."""

    def __init__(self, kind: Kind | None = None, *, replicas: int = 0, shards: int = 3, **settings: Any) -> None:
        super().__init__(kind, **settings)
        self._ranges = _RANGES[shards]
        self._size = shards * (1 + replicas)

    def _start(self) -> None:
        # Each node reads the whole topology from its file, which saves the seconds that discovery would take.
        bus = {self._add_node(): self.reserve_port() for _ in range(self._size)}
        for node in self.nodes:
            lines = []
            for number, other in enumerate(self.nodes):
                shard = number % len(self._ranges)
                role, slots = (
                    ("master -", f" {self._ranges[shard]}")
                    if number == shard
                    else (f"slave {self.nodes[shard].id}", "")
                )
                myself = "myself," if other is node else ""
                lines += [f"{other.id} {other.address}@{bus[other]} {myself}{role} 0 0 {shard + 1} connected{slots}\n"]
            (node.folder / "nodes.conf").write_text("".join(lines) + "vars currentEpoch 3 lastVoteEpoch 0\n")
            node.configure(
                "cluster-enabled yes",
                f"cluster-port {bus[node]}",
                f"cluster-announce-bus-port {bus[node]}",
                f"cluster-announce-{'tls-' if self.tls else ''}port {node.port}",
                f"cluster-node-timeout {self.down_after_ms}",
                "cluster-allow-replica-migration no",
                "cluster-replica-validity-factor 0",
            )
            if self.kind is not Kind.REDIS:
                node.configure("cluster-ping-interval 400")
            node.start()

    @property
    def url_of_all(self) -> str:
        """A URL that names every node; `url` names the first."""
        return self._url(self.nodes)

    def _map(self, asked: Node | None = None) -> list[tuple[int, int, Node, set[Node]]]:
        """Return (first slot, last slot, primary, live replicas) for each slot range, as one node sees them."""
        asked = asked or next(node for node in self.nodes if node.up)
        by_id = {node.id.encode(): node for node in self.nodes}
        return [
            (first, last, by_id[primary[2]], {by_id[each[2]] for each in replicas if by_id[each[2]].up})
            for first, last, primary, *replicas in sorted(asked.execute("CLUSTER", "SLOTS"))
        ]

    @property
    def primaries(self) -> list[Node]:
        return list(dict.fromkeys(primary for _, _, primary, _ in self._map()))

    def primary_of(self, queue: str) -> Node:
        """The primary that has a queue's slot."""
        return next(primary for first, last, primary, _ in self._map() if first <= slot_of(queue) <= last)

    def replicas_of(self, primary: Node) -> list[Node]:
        """The replicas of a primary that are up."""
        return [node for node in self.nodes if node.up and node.info().get("master_port") == str(primary.port)]

    def queue_on(self, primary: Node, prefix: str = "q") -> str:
        """A queue name whose slot is on `primary`."""
        return next(name for number in count() if self.primary_of(name := f"{prefix}-{number}") is primary)

    def healthy(self) -> bool:
        up = [node for node in self.nodes if node.up]
        if not all(b"cluster_state:ok" in node.execute("CLUSTER", "INFO") for node in up):
            return False
        if self.kind is Kind.REDIS:  # Redis has no ping interval, but a bus message carries the replication offset
            for node in up:
                node.execute("PUBLISH", "gossip", "")
        first, *others = map(self._map, up)
        shards = {primary: replicas for _, _, primary, replicas in first}
        return (
            all(other == first for other in others)
            and set(shards).union(*shards.values()) == set(up)
            and all(replica.follows(primary) for primary, replicas in shards.items() for replica in replicas)
        )

    def fail_over(self, primary: Node, *, coordinated: bool = True) -> Node:
        """Promote and return a replica, once the cluster is healthy. `coordinated` applies only if `primary` is up."""
        replica, asked_at = self.replicas_of(primary)[0], None

        def promoted() -> bool:
            nonlocal asked_at
            if replica.info()["role"] == "master":
                return True
            if asked_at is None or time.monotonic() > asked_at + 6:  # the servers give up after five seconds
                # Redis votes on the same primary once in two node timeouts, so a second attempt asks for no votes.
                planned = coordinated and primary.up and asked_at is None
                replica.execute("CLUSTER", "FAILOVER", *(() if planned else ("TAKEOVER",)))
                asked_at = time.monotonic()
            return False

        self.wait(promoted, f"{replica} is promoted")
        self.wait_healthy()
        return replica

    def set_slot(self, node: Node, slot: int, state: str, other: Node) -> None:
        """`CLUSTER SETSLOT`, repeated if the node's replica was too slow to confirm it."""
        self.wait(lambda: node.execute("CLUSTER", "SETSLOT", slot, state, other.id), f"{node} accepts {state}")

    def flush_bus(self) -> None:
        """Wait until the live nodes have read all cluster bus messages sent so far.

        A node trusts a delayed message about a slot's owner. If the slot has moved meanwhile, the nodes disagree
        permanently.
        """
        up = [node for node in self.nodes if node.up]
        with ExitStack() as stack:
            listeners = [stack.enter_context(node.client(timeout=50)) for node in up]
            for listener in listeners:
                listener.execute("SUBSCRIBE", "flush")
            for node in up:
                node.execute("PUBLISH", "flush", "")
            for listener in listeners * len(up):
                listener.receive()

        def unanswered_pings() -> set[tuple[Node, bytes, bytes]]:  # pongs use the pair's other connection
            rows = [(node, line.split()) for node in up for line in node.execute("CLUSTER", "NODES").splitlines()]
            ids = {node.id.encode() for node in up}
            return {(node, row[0], row[4]) for node, row in rows if row[0] in ids and row[4] != b"0"}

        sent = unanswered_pings()
        self.wait(lambda: not sent & unanswered_pings(), "the pings are answered")

    def begin_move(self, queue: str, target: Node | None = None) -> SlotMove:
        """Move half of the keys in a queue's slot to `target`, or to any other primary. `finish` moves the rest."""
        self.flush_bus()
        source = self.primary_of(queue)
        target = target or next(node for node in self.primaries if node is not source)
        move = SlotMove(self, slot_of(queue), source, target)
        self.set_slot(target, move.slot, "IMPORTING", source)
        self.set_slot(source, move.slot, "MIGRATING", target)
        move.move_keys((source.execute("CLUSTER", "COUNTKEYSINSLOT", move.slot) + 1) // 2)
        return move

    def move(self, queue: str, target: Node | None = None) -> Node:
        """Move a queue's slot, and return its new primary."""
        return self.begin_move(queue, target).finish()


class SlotMove:
    """A slot that is being migrated from one primary to another."""

    def __init__(self, cluster: ClusterServers, slot: int, source: Node, target: Node) -> None:
        self.cluster, self.slot, self.source, self.target = cluster, slot, source, target

    def move_keys(self, most: int) -> int:
        """Move up to `most` keys, and return how many there were."""
        if keys := self.source.execute("CLUSTER", "GETKEYSINSLOT", self.slot, most):
            login = ("AUTH", self.target.password) if self.target.password else ()
            self.source.execute("MIGRATE", "127.0.0.1", self.target.own_port, "", 0, 30_000, *login, "KEYS", *keys)
        return len(keys)

    def finish(self) -> Node:
        """Move the remaining keys and the slot, wait until every node knows, and return the target."""
        while self.move_keys(1000):
            pass
        # The other nodes learn of the move from the target. SETSLOT would give them the owner without its new epoch.
        self.cluster.set_slot(self.target, self.slot, "NODE", self.target)
        self.cluster.wait_healthy()
        self.cluster.set_slot(self.source, self.slot, "NODE", self.target)
        return self.target
