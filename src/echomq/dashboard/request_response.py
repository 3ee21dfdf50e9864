"""The request and response types that pages use, independent of the web server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Request:
    """A request that has passed access control. `query` and `form` have the format that `parse_qs` returns."""

    method: str
    path: str
    """The path relative to `prefix`, such as "/jobs"."""
    query: Mapping[str, Sequence[str]] = field(default_factory=dict[str, Sequence[str]])
    form: Mapping[str, Sequence[str]] = field(default_factory=dict[str, Sequence[str]])
    prefix: str = ""
    """Where the dashboard is mounted, such as "/queue"; not percent-encoded."""
    may_write: bool = False
    who: str = "somebody"
    """The visitor's name, for log messages."""
    admin_url: str | None = None
    """The URL of the admin site that hosts the dashboard, if any."""
    message: str = ""
    """The report of the visitor's last action, unless a page has shown it."""


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. `location` is set for a redirect."""

    status: int
    body: bytes = b""
    content_type: str = "text/html; charset=utf-8"
    location: str | None = None
    message: str | None = None
    """The report of an action, for the next page to show. An empty text means that this page has shown it."""
