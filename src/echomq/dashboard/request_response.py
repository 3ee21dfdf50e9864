"""A request and a response, as the pages see them under any web server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Request:
    """A request that has been let in. `query` and `form` are as `parse_qs` gives them."""

    method: str
    path: str
    """Below the prefix, such as "/jobs"."""
    query: Mapping[str, Sequence[str]] = field(default_factory=dict[str, Sequence[str]])
    form: Mapping[str, Sequence[str]] = field(default_factory=dict[str, Sequence[str]])
    prefix: str = ""
    """Where the dashboard is mounted, such as "/queue"; not percent-encoded."""
    may_write: bool = False
    who: str = "somebody"
    """The visitor's name in the log."""
    admin_url: str | None = None
    """The address of the admin site that the dashboard is part of."""


@dataclass(frozen=True, slots=True)
class Response:
    """An answer. `location` is set for a redirect."""

    status: int
    body: bytes = b""
    content_type: str = "text/html; charset=utf-8"
    location: str | None = None
