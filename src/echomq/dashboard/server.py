"""The small web server for `echomq dash`, and its two access guards: local requests only, or a password."""

from __future__ import annotations

import base64
import hmac
import logging
import socket
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from socketserver import TCPServer, ThreadingMixIn
from threading import Thread
from typing import Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from echomq._system import system
from echomq.dashboard.access_control import refused
from echomq.dashboard.visitor import host_name
from echomq.dashboard.wsgi import send
from echomq.identity.errors import EchoMQError

log: Final = logging.getLogger("echomq.dashboard")

_PROXY_HEADERS: Final = frozenset(("HTTP_FORWARDED", "HTTP_X_FORWARDED_FOR", "HTTP_X_REAL_IP"))


def is_loopback(host: str) -> bool:
    """Return whether a host name or address refers to this machine.

    DNS is not consulted, because anybody can point a name at a loopback address.
    """
    try:
        return host.lower() == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False


def local_only(inner: WSGIApplication) -> WSGIApplication:
    """Wrap a WSGI app to allow only requests that come from this machine, are addressed to it, and were not proxied."""

    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        ends = environ.get("REMOTE_ADDR", ""), host_name(environ.get("HTTP_HOST", ""))
        if all(map(is_loopback, ends)) and _PROXY_HEADERS.isdisjoint(environ):
            return inner(environ, start_response)
        sentence = "This dashboard accepts only local requests: open it at localhost, or start it with --password-file."
        return send(refused(403, sentence), environ, start_response)

    return application


def with_password(inner: WSGIApplication, password: bytes) -> WSGIApplication:
    """Wrap a WSGI app to require a password by HTTP Basic authentication. Any user name is accepted, and is logged."""

    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        user, _, given = _credentials(environ.get("HTTP_AUTHORIZATION", "")).partition(b":")
        if given and hmac.compare_digest(given, password):
            return inner(environ | {"REMOTE_USER": user.decode(errors="replace")}, start_response)
        if given:
            log.warning("refused a dashboard login from %s: wrong password", environ.get("REMOTE_ADDR"))
        challenge = {"WWW-Authenticate": 'Basic realm="EchoMQ", charset="UTF-8"'}
        return send(refused(401, "Enter your name and the dashboard's password.", challenge), environ, start_response)

    return application


def _credentials(authorization: str) -> bytes:
    scheme, _, encoded = authorization.partition(" ")
    try:
        return base64.b64decode(encoded) if scheme.lower() == "basic" else b""
    except ValueError:
        return b""


class _Handler(WSGIRequestHandler):
    timeout = 30

    def handle(self) -> None:
        with suppress(TimeoutError, ConnectionError):  # browsers open connections that they never use
            super().handle()

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002  (the base class's name)
        """Don't log requests, since every open page sends one every few seconds."""


class _Server(ThreadingMixIn, WSGIServer):
    allow_reuse_address = system.REUSES_ADDRESS
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, host: str, port: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.server_name = f"[{host}]" if ":" in host else host
        super().__init__((host, port), _Handler)

    def server_bind(self) -> None:
        """Bind without the inherited reverse DNS lookup, which can take seconds."""
        TCPServer.server_bind(self)
        self.server_port = self.server_address[1]
        self.setup_environ()


@contextmanager
def serving(application: WSGIApplication, host: str = "127.0.0.1", port: int = 0) -> Generator[str, None, None]:
    """Serve in the background and yield the URL. Port 0 picks a free one."""
    try:
        server = _Server(host, port)
    except (OSError, TypeError) as error:  # TypeError: a name that cannot be encoded
        raise EchoMQError(
            f"could not listen on {host!r:.200}, port {port}: {error}; pass a different --port or --host"
        ) from error
    with server:
        server.set_app(application)
        Thread(target=server.serve_forever, args=(0.1,), name="echomq-dashboard", daemon=True).start()
        try:
            yield f"http://{server.server_name}:{server.server_port}/"
        finally:
            server.shutdown()
