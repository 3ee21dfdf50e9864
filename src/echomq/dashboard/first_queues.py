"""Find some queues at once, where listing all of them would hold up a page."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from echomq.protocol import discovery, queue_index
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError

_FEW: Final = 10


def some_listed(prefix: str, enough: int) -> Plan[tuple[str, ...]]:
    """Return `enough` or more names from the index, if it has so many. Their queues may be gone."""
    listed = yield from or_refusal(queue_index.entries(prefix, enough))
    return () if isinstance(listed, ServerError) else tuple(sorted(listed))


def first_few(own: Sequence[str], listed: Sequence[str]) -> Plan[tuple[str, ...]]:
    """Return a few of the app's own queues and a few others, all of which exist."""
    names = sorted({*own[:_FEW], *listed[:_FEW]})
    answers = yield from together(or_refusal(one(discovery.exists(name))) for name in names)
    return tuple(name for name, exists in zip(names, answers, strict=True) if exists)
