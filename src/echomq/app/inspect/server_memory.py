"""Whether a server is too full to take a job. A server that hides `INFO memory` counts as having room."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from echomq.protocol.call import Call, Plan
from echomq.protocol.cluster_nodes import IS_CLUSTER, SLOT_RANGES, SlotRange, primaries
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import keys, slot_of
from echomq.wire.server_warnings import parse_info

_MARGIN_BYTES: Final = 1 << 20
"""A server that refuses jobs hovers just below `maxmemory`, because it frees each refused job again."""
_MARGIN_SHARE: Final = 0.05
"""The margin of a small server."""


def is_full(home: str) -> Plan[bool]:
    """Ask the server that has the key `home`."""
    answer = yield from or_refusal(one(Call("survey memory", (), ("memory",), parse_info, command="INFO", home=home)))
    return not isinstance(answer, ServerError) and says_full(answer)


def any_is_full() -> Plan[bool]:
    """Ask the server, or every primary of a cluster."""
    return any((yield from together(map(is_full, (yield from primaries())))))


def on_full_servers(queues: Sequence[str]) -> Plan[set[str]]:
    """Return the queues whose server is full, asking each server once."""
    homes = {queue: keys(queue).base for queue in queues}
    ranges = (yield from _slot_ranges(homes[queues[0]])) if len(queues) > 1 else []
    by_server: dict[object, list[str]] = {}
    for queue, home in homes.items():
        server = next((each.primary for each in ranges if slot_of(home) in each.slots), None)
        by_server.setdefault(server, []).append(queue)
    answers = yield from together(is_full(homes[some[0]]) for some in by_server.values())
    return {queue for some, full in zip(by_server.values(), answers, strict=True) if full for queue in some}


def _slot_ranges(home: str) -> Plan[list[SlotRange]]:
    try:
        return (yield replace(SLOT_RANGES, home=home)) if (yield replace(IS_CLUSTER, home=home)) else []
    except ServerError:
        return []


def says_full(info: Mapping[str, str]) -> bool:
    """Judge a server by its `INFO`."""
    most, used, uncounted = (
        int(text) if (text := info.get(name, "")).isdecimal() else 0
        for name in ("maxmemory", "used_memory", "mem_not_counted_for_evict")
    )
    # A server that evicts has just done so, and is over its limit only if nothing is left to evict.
    margin = min(_MARGIN_BYTES, most * _MARGIN_SHARE) if info.get("maxmemory_policy") == "noeviction" else 0
    return most > 0 and used - uncounted > most - margin
