"""Groups queues by their primary, so that a question about a server is asked only once."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from echomq.protocol.call import Plan
from echomq.protocol.cluster_nodes import IS_CLUSTER, SLOT_RANGES, AnnouncedNode, SlotRange
from echomq.protocol.errors import DisconnectedError, ServerError
from echomq.protocol.keys import keys, slot_of


def queues_by_primary(queues: Sequence[str]) -> Plan[list[list[str]]]:
    """Group the queues by their primary. If the first queue's primary gives no slot map, they form one group."""
    ranges: list[SlotRange] = []
    if len(queues) > 1:
        home = keys(queues[0]).base
        with suppress(ServerError, DisconnectedError):
            ranges = (yield replace(SLOT_RANGES, home=home)) if (yield replace(IS_CLUSTER, home=home)) else []
    groups: dict[AnnouncedNode | None, list[str]] = {}
    for queue in queues:
        slot = slot_of(keys(queue).base)
        primary = next((slot_range.primary for slot_range in ranges if slot in slot_range.slots), None)
        groups.setdefault(primary, []).append(queue)
    return list(groups.values())
