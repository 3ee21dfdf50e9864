"""What a process knows about one node of a cluster, such as whether it is down.

Outages are tracked per node, so the `patience` option (how long to wait for a server) applies to each node separately.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Final

from echomq.protocol.errors import EchoMQError
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.handshake import NotReadyError
from echomq.wire.outage import Outage, Reachability
from echomq.wire.tls_errors import is_unrelated_to_address
from echomq.wire.url import Target

_FAILOVER_S: Final = 30.0
_FAILOVER_CONNECT_S: Final = 0.5
_AVOID_S: Final = 10.0


def node_options(options: ConnectorOptions) -> ConnectorOptions:
    """Return the options for a connection to one node. It does not wait or retry, because the router does that."""
    return replace(options, patience=0, replica_patience=options.replica_wait_s, lease_node=False)


class NodeState(Reachability):
    """The state of one cluster node. `announced` means that its address came from the cluster, not from the URL."""

    def __init__(self, target: Target, *, announced: bool) -> None:
        super().__init__()
        self._has_answered = self.was_connected = True  # the cluster was reached, so its URL is known to be right
        self.never_reached = announced
        self.target = replace(target, cluster_role="node")
        self.refusing: Outage | None = None
        """The current outage while the node temporarily refuses calls for all of its hash slots, otherwise None."""
        self.asked_at = self.troubled_at = float("-inf")
        """When the node was last asked for the slot map, and when it was last found to be down or cut off."""

    @property
    def is_troubled(self) -> bool:
        """Whether the node has failed recently, so that requests that any node can answer should go to another node."""
        return time.monotonic() - max(self.troubled_at, self._failed_at) < _AVOID_S

    def record_connect(self, *, replica: bool) -> None:
        super().record_connect(replica=replica)
        self.never_reached = False

    def record_failed_connect(self, error: EchoMQError, began: float, options: ConnectorOptions) -> None:
        """Record the failure, and add advice to the error if the node's address may be the reason."""
        super().record_failed_connect(error, began, options)
        may_be_address = error.__cause__ is not None and not is_unrelated_to_address(error.__cause__)
        if self.never_reached and may_be_address and not isinstance(error, NotReadyError):
            advice = (
                "if it is running, clients cannot reach the address that it announces: set cluster-announce-ip and "
                "cluster-announce-port on that node"
            )
            if options.tls or self.target.tls:
                advice += (
                    "; for TLS, also set tls-cluster to yes, and cluster-announce-hostname to a name in the node's "
                    "certificate"
                )
            error.args = (f"{str(error).rstrip('.')}. This node of the cluster may be down; {advice}",)

    def connect_s(self, options: ConnectorOptions) -> float:
        """Return the connect timeout. It is short early in an outage, as a replica may take over at any moment."""
        if 0 < self.lasted_s() < _FAILOVER_S:
            return min(_FAILOVER_CONNECT_S, options.connect_s)
        return super().connect_s(options)
