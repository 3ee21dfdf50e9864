"""The order in which a cluster's nodes are asked for the slot map."""

from __future__ import annotations

from echomq.protocol.errors import ConnectError
from echomq.wire import connect
from echomq.wire.cluster.slot_map import SlotMap
from echomq.wire.connectors.blocking_connection import ask_once


def test_url_is_asked_next_if_the_first_known_node_is_gone(cluster, monkeypatch):
    asked, in_url = [], cluster.nodes[0].address
    with connect(cluster.url, lease_node=False, timeout=50) as conn:
        shared = conn._router.slots
    slots = SlotMap(shared.target, conn._options, ask_once)
    slots.refresh()

    def only_the_url_answers(target, *more):
        asked.append(target.address)
        if target.address != in_url:
            raise ConnectError("the node is gone")
        return ask_once(target, *more)

    monkeypatch.setattr(slots, "ask_once", only_the_url_answers)
    slots.refresh()
    assert [address == in_url for address in asked] == [False, True]
