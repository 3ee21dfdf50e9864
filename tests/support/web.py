"""Send one request to a WSGI or ASGI application, or to a web server that the test has started."""

from __future__ import annotations

import asyncio
import io
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit
from wsgiref.util import setup_testing_defaults
from wsgiref.validate import validator


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes

    def __post_init__(self) -> None:
        self.headers = {name.lower(): value for name, value in self.headers.items()}


def pausing(queue: str, prefix: str = "") -> dict:
    """Return the arguments of the request that the dashboard's Pause button sends."""
    return {
        "method": "POST",
        "path": f"{prefix}/act",
        "body": urlencode({"do": "pause-queue", "queue": queue}).encode(),
    }


def over_http(url: str, path="/", *, method="GET", headers=None, body=None) -> Reply:
    with closing(HTTPConnection(urlsplit(url).netloc, timeout=30)) as connection:
        connection.request(method, urlsplit(url).path.rstrip("/") + path, body, headers or {})
        response = connection.getresponse()
        return Reply(response.status, dict(response.headers), response.read())


def by_wsgi(app, path="/", *, method="GET", headers=None, body=b"", prefix="", address="127.0.0.1", cut=False) -> Reply:
    """Send a request to a WSGI application. With `cut`, the client disconnects before the body ends."""
    environ = {
        "REQUEST_METHOD": method,
        "SCRIPT_NAME": prefix.encode().decode("latin-1"),
        "PATH_INFO": path,
        "QUERY_STRING": "",
        "REMOTE_ADDR": address,
        "CONTENT_LENGTH": str(len(body) + cut),
        "HTTP_HOST": "localhost",
        "wsgi.input": io.BytesIO(body),
    } | {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in (headers or {}).items()}
    setup_testing_defaults(environ)
    started = []
    with closing(validator(app)(environ, lambda *given: started.extend(given))) as chunks:
        content = b"".join(chunks)
    return Reply(int(started[0][:3]), dict(started[1]), content)


def by_asgi(app, path="/", *, method="GET", headers=None, body=b"", prefix="", cut=False, **more) -> Reply | None:
    headers = {"Host": "localhost"} | (headers or {})
    scope = {
        "type": "http",
        "method": method,
        "root_path": prefix,
        "path": prefix + path,
        "query_string": b"",
        "client": ("127.0.0.1", 1),
        "headers": [(name.lower().encode(), value.encode()) for name, value in headers.items()],
    }
    sent = exchange(
        app,
        scope | more,
        {"type": "http.request", "body": body[:5], "more_body": True},
        {"type": "http.request", "body": body[5:], "more_body": cut},
        {"type": "http.disconnect"},
    )
    if not sent:
        return None
    start, content = sent
    return Reply(start["status"], {name.decode(): value.decode() for name, value in start["headers"]}, content["body"])


def exchange(app, scope: dict, *messages: dict) -> list[dict]:
    """Give an ASGI application these messages, and return what it sends."""
    incoming, sent = iter(messages), []

    async def receive():
        return next(incoming)

    async def send(message):
        sent.append(message)

    asyncio.run(app(scope, receive, send))
    return sent
