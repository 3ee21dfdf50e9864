"""Notifies all of a process's connections to an address when that address leads to a new primary.

Only a write reveals that a server was demoted. A connection that only reads would stay on the old server, and miss the
jobs that other connections send to the new one.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Final

_log: Final = logging.getLogger("echomq")


@dataclass(slots=True)
class Primary:
    """The state of the server that an address led to. All connections to that server share one instance."""

    demoted: bool = False
    """Whether the server has refused a write because it is a replica."""
    replaced: bool = False
    """Whether a connection to the same address has reached a primary since this server was demoted."""


_by_address: Final[dict[str, Primary]] = {}


def primary_at(address: str, *, replica: bool) -> Primary:
    """Record a connect to `address`, and return the `Primary` for that connection."""
    known = _by_address.setdefault(address, Primary())
    if known.demoted and not replica:
        _by_address[address] = Primary()
        known.replaced = True
        _log.warning("%s now leads to a new primary", address)
    return _by_address[address]
