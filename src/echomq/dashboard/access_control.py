"""The layer between the web server and the dashboard's pages: access checks, security headers and static files."""

from __future__ import annotations

import gzip
import re
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Final
from urllib.parse import parse_qs, quote, quote_plus, unquote_plus

from echomq.api import EchoMQ
from echomq.dashboard.page_context import Mask
from echomq.dashboard.request_response import Request
from echomq.dashboard.routes import PAGES
from echomq.dashboard.site import Site
from echomq.dashboard.visitor import Visitor, host_name, is_cross_origin, name_in_log
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import flag

MAX_FORM_BYTES: Final = 1 << 20

_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",  # under no-referrer, our own forms would send `Origin: null`
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Cache-Control": "no-store",
}
_TYPES: Final = {"css": "text/css; charset=utf-8", "js": "text/javascript; charset=utf-8", "svg": "image/svg+xml"}
_PLAIN_PREFIX: Final = re.compile(r"(/[\w~-][\w.~-]*)+", re.ASCII)
_MESSAGE: Final = re.compile(r"(?:^|; )echomq-message=([^;]*)")
"""The cookie that carries an action's report to the next page, in any process. That page deletes it."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A response with all its headers."""

    status: int
    headers: Mapping[str, str]
    body: bytes


def _answer(status: int, body: bytes, content_type: str, headers: Mapping[str, str]) -> Answer:
    return Answer(status, {**_HEADERS, "Content-Type": content_type, "Content-Length": str(len(body)), **headers}, body)


def refused(status: int, sentence: str, headers: Mapping[str, str] | None = None) -> Answer:
    """Return a plain-text error response."""
    return _answer(status, f"{sentence}\n".encode(), "text/plain; charset=utf-8", headers or {})


class AccessControl:
    """Request handling shared by the ASGI and WSGI adapters.

    An adapter first calls `refusal`. Only if the request is allowed does it read the body and call `answer`.
    """

    def __init__(
        self,
        mq: EchoMQ,
        allow: object,
        mask: Mask | None,
        decode: bool,
        hosts: Iterable[str] | None,
        prefix: str | None,
    ) -> None:
        if not isinstance(mq, EchoMQ):
            raise InvalidInputError(f"the dashboard's app must be an EchoMQ instance, not {type(mq).__name__}")
        if not callable(allow):
            raise InvalidInputError(
                f"allow must be a function that takes a visitor and returns 'write', 'read' or None, not {allow!r:.200}"
            )
        if mask is not None and not callable(mask):
            raise InvalidInputError(
                f"mask must be a function that takes an argument's name and value, not {mask!r:.200}"
            )
        if prefix is not None and not (isinstance(prefix, str) and _is_path(prefix)):
            raise InvalidInputError(f"prefix must be the dashboard's URL path, such as '/queue', not {prefix!r:.200}")
        self._prefix = None if prefix is None else prefix.rstrip("/")
        self._hosts = None if hosts is None else _host_names(hosts)
        self._site = Site(mq, mask=mask, decode=flag("decode", decode))

    def refusal(self, visitor: Visitor, access: object, method: str) -> Answer | None:
        """Return an error response if the request is denied, or None. `access` is the result of the `allow`
        callback."""
        if access is None or access is False:
            return refused(403, "You are not allowed to see this dashboard.")
        if access not in ("read", "write"):
            raise InvalidInputError(f"allow must return 'write', 'read' or None, not {access!r:.200}")
        if self._hosts is not None and host_name(visitor.headers.get("host", "")) not in self._hosts:
            return refused(403, "This dashboard is not served under that host name.")
        if method in ("GET", "HEAD"):
            return None
        if method != "POST":
            return refused(405, "The dashboard accepts only GET, HEAD and POST requests.", {"Allow": "GET, HEAD, POST"})
        if is_cross_origin(visitor.headers):
            advice = "If it came from the dashboard itself, make your proxy pass on the Host header, with its port."
            return refused(403, f"Nothing was changed: the request came from another site. {advice}")
        if access != "write":
            return refused(403, "Nothing was changed: this dashboard is read-only for you.")
        return None

    def answer(
        self,
        visitor: Visitor,
        access: object,
        method: str,
        prefix: str,
        path: str,
        query: bytes,
        form: bytes,
        admin_url: str | None = None,
    ) -> Answer:
        """Return the response to a request that passed `refusal`. This call blocks."""
        if len(form) > MAX_FORM_BYTES:
            return refused(413, "Nothing was changed: the form is larger than 1 MiB.")
        if self._prefix is not None:
            # Strip the configured prefix from the path, unless the web framework already has. The path counts as
            # stripped if it is a page's name (even one that equals the prefix), or if the framework reports a prefix.
            is_below = prefix or path.strip("/") in PAGES
            prefix, path = self._prefix, path if is_below else below(self._prefix, f"/{path.lstrip('/')}")
        # Some web frameworks add a trailing slash to every path of a mounted app.
        path = path.rstrip("/")
        if method != "POST" and path in _static_files():
            return _static(path, visitor.headers)
        # Only a navigation asks for HTML, so the refresh of another page does not use up the message.
        message = "text/html" in visitor.headers.get("accept", "") and _MESSAGE.search(
            visitor.headers.get("cookie", "")
        )
        request = Request(
            method="POST" if method == "POST" else "GET",
            path=path or "/",
            query=parse_qs(query.decode(errors="replace"), keep_blank_values=method == "POST"),
            form=parse_qs(form.decode(errors="replace"), keep_blank_values=True),
            prefix=_public_prefix(prefix, visitor.headers),
            may_write=access == "write",
            who=name_in_log(visitor),
            admin_url=admin_url,
            message=unquote_plus(message[1]) if message else "",
        )
        page = self._site.respond(request)
        headers = {"Location": page.location} if page.location else {}
        if page.message is not None:
            scope = f"Path={quote(request.prefix) or '/'}; Max-Age={60 if page.message else 0}"
            headers["Set-Cookie"] = (
                f"echomq-message={quote_plus(page.message, errors='replace')}; {scope}; HttpOnly; SameSite=Strict"
            )
        return _answer(page.status, page.body, page.content_type, headers)


def below(prefix: str, path: str) -> str:
    """Strip the prefix from a path.

    Behind a proxy, the path may begin with only the last segments of the prefix, or with none of it.
    """
    while prefix and not f"{path}/".startswith(f"{prefix}/"):
        prefix = "".join(prefix[1:].partition("/")[1:])
    return path.removeprefix(prefix)


def _is_path(prefix: str) -> bool:
    return re.fullmatch(r"(/[^/?#\\]+)*/?", prefix) is not None and prefix.isprintable()


def _host_names(hosts: Iterable[str]) -> frozenset[str]:
    given = hosts if isinstance(hosts, Iterable) and not isinstance(hosts, str) else ()
    names = frozenset(host_name(host) if isinstance(host, str) and "*" not in host else "" for host in given)
    if not names or "" in names:
        raise InvalidInputError(
            f"hosts must be a list of full host names, such as ['admin.example.org'], not {hosts!r:.200}"
        )
    return names


def _public_prefix(mounted: str, headers: Mapping[str, str]) -> str:
    """Return the URL prefix for links, including any part that a proxy stripped (`X-Forwarded-Prefix`).

    That part is not added if the web server has already added it. Links must never begin with `//`.
    """
    mounted = f"/{mounted.strip('/')}".rstrip("/")
    stripped = headers.get("x-forwarded-prefix", "").rstrip("/")
    if _PLAIN_PREFIX.fullmatch(stripped) and not f"{mounted}/".startswith(f"{stripped}/"):
        return stripped + mounted
    return mounted


@cache
def _static_files() -> dict[str, tuple[bytes, str]]:
    """Read every static file and its type, so that a request's path never reaches the file system."""
    return {
        f"/static/{file.name}": (file.read_bytes(), content_type)
        for file in files("echomq.dashboard").joinpath("static").iterdir()
        if (content_type := _TYPES.get(file.name.rpartition(".")[2]))
    }


def _static(path: str, request_headers: Mapping[str, str]) -> Answer:
    body, content_type = _static_files()[path]
    tag = f'W/"{zlib.crc32(body):08x}"'
    headers = {"Cache-Control": "private, no-cache", "ETag": tag, "Vary": "Accept-Encoding"}
    if request_headers.get("if-none-match") == tag:
        return Answer(304, _HEADERS | headers, b"")
    # Only static files are compressed. Pages show the search text next to job arguments, so their compressed size could
    # leak the arguments.
    if "gzip" in request_headers.get("accept-encoding", "").replace(" ", "").split(","):
        body, headers["Content-Encoding"] = gzip.compress(body), "gzip"
    return _answer(200, body, content_type, headers)
