"""The 63 bits of an id: timestamp, node and sequence number (protocol §1)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from echomq.identity.errors import IdError

EPOCH_MS: Final = 1_704_067_200_000
"""2024-01-01T00:00:00Z in Unix milliseconds."""

NODE_BITS: Final = 10
SEQUENCE_BITS: Final = 12
TIME_SHIFT: Final = NODE_BITS + SEQUENCE_BITS
MAX_NODE: Final = (1 << NODE_BITS) - 1
MAX_SEQUENCE: Final = (1 << SEQUENCE_BITS) - 1


@dataclass(frozen=True, slots=True)
class Snowflake:
    """The parts of an id's number."""

    unix_ms: int
    node: int
    sequence: int


def check_node(node: int) -> int:
    """Return `node` if it is an int in 0 .. 1023, or raise `IdError`."""
    if not isinstance(node, int) or isinstance(node, bool):
        raise IdError(f"node must be an int, not {type(node).__name__}: {node!r}")
    if not 0 <= node <= MAX_NODE:
        raise IdError(f"node must be from 0 to {MAX_NODE}, not {node}")
    return node


def unpack(number: int) -> Snowflake:
    """Split the number of a parsed id."""
    return Snowflake(
        unix_ms=(number >> TIME_SHIFT) + EPOCH_MS,
        node=number >> SEQUENCE_BITS & MAX_NODE,
        sequence=number & MAX_SEQUENCE,
    )
