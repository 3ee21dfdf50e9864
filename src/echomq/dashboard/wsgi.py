"""The dashboard as a WSGI application."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Iterable
from http import HTTPStatus
from wsgiref.types import InputStream, StartResponse, WSGIApplication, WSGIEnvironment

from echomq.api import EchoMQ
from echomq.dashboard.access_control import MAX_FORM_BYTES, AccessControl, Answer, refused
from echomq.dashboard.page_context import Mask
from echomq.dashboard.visitor import Access, Allow, Headers, Visitor


def dashboard_wsgi(
    mq: EchoMQ,
    *,
    allow: Allow,
    mask: Mask | None = None,
    decode: bool = False,
    hosts: Iterable[str] | None = None,
    prefix: str | None = None,
) -> WSGIApplication:
    """Return the dashboard for Flask or any WSGI server. The arguments are those of `dashboard`."""
    control = AccessControl(mq, allow, mask, decode, hosts, prefix)

    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        return send(_answer(control, allow, environ), environ, start_response)

    return application


def send(answer: Answer, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    """Start the WSGI response for an `Answer` and return its body."""
    start_response(f"{answer.status} {HTTPStatus(answer.status).phrase}", list(answer.headers.items()))
    return [b"" if environ["REQUEST_METHOD"] == "HEAD" else answer.body]


def _answer(control: AccessControl, allow: Allow, environ: WSGIEnvironment) -> Answer:
    headers = Headers((key[5:].replace("_", "-"), value) for key, value in environ.items() if key.startswith("HTTP_"))
    visitor = Visitor(headers, environ.get("REMOTE_ADDR", ""), environ)
    returned = allow(visitor)
    access = asyncio.run(_awaited(returned)) if inspect.isawaitable(returned) else returned
    method = environ["REQUEST_METHOD"]
    if (refusal := control.refusal(visitor, access, method)) is not None:
        return refusal
    form = _body(environ) if method == "POST" else b""
    if form is None:
        return refused(400, "Nothing was changed: the form is incomplete, or its length is unknown.")
    # WSGI gives the bytes of a URL as Latin-1.
    prefix, path, query = (
        environ.get(key, "").encode("latin-1") for key in ("SCRIPT_NAME", "PATH_INFO", "QUERY_STRING")
    )
    return control.answer(
        visitor, access, method, prefix.decode(errors="replace"), path.decode(errors="replace"), query, form
    )


async def _awaited(access: Awaitable[Access]) -> Access:
    return await access


def _body(environ: WSGIEnvironment) -> bytes | None:
    """Read the request body until it ends or exceeds the size limit.

    Return None if the body is incomplete, because a truncated filter could match too many jobs.
    """
    if environ.get("wsgi.input_terminated") and not environ.get("CONTENT_LENGTH"):
        return _until_end(environ["wsgi.input"])
    length: str = environ.get("CONTENT_LENGTH") or ("unknown" if "HTTP_TRANSFER_ENCODING" in environ else "0")
    if not length.isdecimal():
        return None
    wanted = min(int(length[:20]), MAX_FORM_BYTES + 1)
    body: bytes = environ["wsgi.input"].read(wanted)
    return body if len(body) == wanted else None


def _until_end(stream: InputStream) -> bytes | None:
    """Read a chunked body, or return None if it is incomplete. The web server detects that and raises `OSError`."""
    body = bytearray()
    try:
        while len(body) <= MAX_FORM_BYTES and (more := stream.read(MAX_FORM_BYTES + 1 - len(body))):
            body += more
    except OSError:
        return None
    return bytes(body)
