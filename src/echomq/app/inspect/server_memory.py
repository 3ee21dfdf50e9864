"""Reads a server's memory use, and checks whether it is too full to accept a job.

A server that hides `INFO memory` counts as not full. For the memory that each queue uses, see `queue_memory`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from echomq.app.inspect.queue_primaries import queues_by_primary
from echomq.protocol.call import Call, Plan
from echomq.protocol.cluster_nodes import primaries, primaries_by_address
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import keys
from echomq.wire.server_warnings import parse_info

_MARGIN_BYTES: Final = 1 << 20
"""How far below `maxmemory` a server still counts as full.

A full server's memory use stays just below the limit, because it frees the memory of each job that it refuses.
"""
_MARGIN_SHARE: Final = 0.05
"""The margin as a fraction of `maxmemory`, used when that is less than `_MARGIN_BYTES`."""


class MemoryUse(NamedTuple):
    """The bytes that count towards a server's `maxmemory`, and that limit, which is 0 if there is none."""

    used_bytes: int
    max_bytes: int


def memory_by_primary() -> Plan[dict[str, MemoryUse]]:
    """Return the memory use of each primary that reveals it, by address. A standalone server's address is empty."""
    homes = yield from primaries_by_address()
    infos = yield from together(map(_info, homes.values()))
    return {address: _memory_use(info) for address, info in zip(homes, infos, strict=True) if "used_memory" in info}


def memory_of(queues: Sequence[str]) -> Plan[Sequence[dict[str, str]]]:
    """Return the `INFO memory` of each queue's server, which is empty if that server hides it."""
    return together(_info(keys(queue).base) for queue in queues)


def _info(home: str) -> Plan[dict[str, str]]:
    answer = yield from or_refusal(one(Call("survey memory", (), ("memory",), parse_info, command="INFO", home=home)))
    return {} if isinstance(answer, ServerError) else answer


def _memory_use(info: Mapping[str, str]) -> MemoryUse:
    max_bytes, used, uncounted = (
        int(text) if (text := info.get(name, "")).isdecimal() else 0
        for name in ("maxmemory", "used_memory", "mem_not_counted_for_evict")
    )
    return MemoryUse(used - uncounted, max_bytes)


def is_full(home: str) -> Plan[bool]:
    """Return whether the server that holds the key `home` is full."""
    return says_full((yield from _info(home)))


def any_is_full() -> Plan[bool]:
    """Return whether the server, or any primary of a cluster, is full."""
    return any((yield from together(map(is_full, (yield from primaries())))))


def on_full_servers(queues: Sequence[str]) -> Plan[set[str]]:
    """Return the queues whose server is full, asking each server once."""
    groups = yield from queues_by_primary(queues)
    answers = yield from together(is_full(keys(group[0]).base) for group in groups)
    return {queue for group, full in zip(groups, answers, strict=True) if full for queue in group}


def says_full(info: Mapping[str, str]) -> bool:
    """Return whether a server's `INFO` shows that it is full."""
    used, max_bytes = _memory_use(info)
    # Apply the margin only if the server never evicts keys. A server that does evict stays near its limit in normal
    # use, and is full only when it exceeds the limit because no keys are left to evict.
    margin = min(_MARGIN_BYTES, max_bytes * _MARGIN_SHARE) if info.get("maxmemory_policy") == "noeviction" else 0
    return max_bytes > 0 and used > max_bytes - margin
