"""Resolves a server's host name for async connections, which give each address its own timeout."""

from __future__ import annotations

import socket
from ipaddress import ip_address
from typing import Final

from echomq.wire.url import Target

LOOKUP_S: Final = 30.0
"""The time limit of a DNS lookup. By default, glibc waits five seconds for each of up to three name servers, twice."""

_failed: Final[set[tuple[str, int]]] = set()
"""The IP addresses and ports whose last connect has failed."""


def literal(target: Target) -> str | None:
    """Return the host if it is an IP address, which needs no lookup."""
    try:
        return str(ip_address(target.host))
    except ValueError:
        return None


def resolve(target: Target) -> list[str]:
    """Return the host's IP addresses in the resolver's order, but with failed ones at the end. Raises `OSError`."""
    # Pass no keywords, like the standard library. Apps wrap this function, often with other names for its parameters.
    found = socket.getaddrinfo(target.host, target.port, socket.AF_UNSPEC, socket.SOCK_STREAM)
    # Format each address with `getnameinfo`. Unlike the first item of the socket address, its result includes the scope
    # of a link-local address.
    ips = (socket.getnameinfo(info[4], socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0] for info in found)
    return sorted(dict.fromkeys(ips), key=lambda ip: (ip, target.port) in _failed)


def record(target: Target, ip: str, *, has_failed: bool) -> None:
    """Record whether a connect to `ip` failed."""
    (_failed.add if has_failed else _failed.discard)((ip, target.port))
