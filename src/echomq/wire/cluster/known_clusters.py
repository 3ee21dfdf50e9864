"""A cache of the slot maps of the clusters that this process uses.

With it, a new connector can reach a cluster even if the node in its URL is gone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.handshake import ClusterFoundError
from echomq.wire.url import Target

if TYPE_CHECKING:
    from echomq.wire.cluster.slot_map import SlotMap

KNOWN: Final[WeakValueDictionary[object, SlotMap]] = WeakValueDictionary()


def key_of(target: Target, options: ConnectorOptions) -> object:
    """Return the key into `KNOWN`. Connectors with equal keys share a slot map."""
    return target, options.fence, options.tls


def raise_if_cluster(target: Target, options: ConnectorOptions) -> None:
    """Raise `ClusterFoundError` if `target` is known to be a cluster even without a handshake."""
    if (target.other_hosts and not target.cluster_role) or (KNOWN and key_of(target, options) in KNOWN):
        raise ClusterFoundError
