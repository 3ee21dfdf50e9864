"""Information about who sent a request and from where, for access control and logging."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias
from urllib.parse import urlsplit

Access: TypeAlias = Literal["read", "write"] | None
"""The result of `allow`: `"read"` to view the dashboard, `"write"` to also make changes, or None to deny access."""


class Headers(Mapping[str, str]):
    """A request's headers, with case-insensitive names. The values of a repeated header are joined."""

    def __init__(self, pairs: Iterable[tuple[str, str]]) -> None:
        self._values: dict[str, list[str]] = {}
        for name, value in pairs:
            self._values.setdefault(name.lower(), []).append(value)

    def __getitem__(self, name: str) -> str:
        return ("; " if name.lower() == "cookie" else ",").join(self._values[name.lower()])

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


@dataclass(frozen=True, slots=True)
class Visitor:
    """The information about a request that is passed to `allow`."""

    headers: Mapping[str, str] = field(repr=False)
    """The request's headers. Names are case-insensitive."""
    address: str
    """The client's IP address as the web server reports it, or an empty string."""
    scope: Mapping[str, Any] = field(repr=False)
    """The ASGI scope or the WSGI environ, with whatever your middleware has added."""


Allow: TypeAlias = Callable[[Visitor], Access | Awaitable[Access]]


def name_in_log(visitor: Visitor) -> str:
    """Return the visitor's address, and their name if the host application has authenticated them."""
    user = visitor.scope.get("user") or visitor.scope.get("REMOTE_USER") or ""
    name = user if isinstance(user, str) else getattr(user, "username", "")
    return f"{str(name)[:100] or 'somebody'} at {visitor.address or 'an unknown address'}"


def host_name(host: str) -> str:
    """Return a `Host` header in lower case and without its port, or an empty string if it is malformed."""
    try:
        parts = urlsplit(f"//{host}")
        _ = parts.port
    except ValueError:
        return ""
    return parts.hostname or "" if parts.netloc == host and "@" not in host else ""


def is_cross_origin(headers: Mapping[str, str]) -> bool:
    """Return whether a browser sent this request from another site's page.

    Clients other than browsers send neither `Sec-Fetch-Site` nor `Origin`, so they never count as cross-origin.
    """
    if (site := headers.get("sec-fetch-site")) is not None:
        return site not in ("same-origin", "none")  # reliable even if a proxy has rewritten Host
    if (origin := headers.get("origin")) is None:
        return False
    own = (headers.get(name, "").partition(",")[0].lower() for name in ("host", "x-forwarded-host"))
    return origin.lower().partition("://")[2] not in filter(None, own)
