"""The small web server for `echomq dash`, and its two access guards: a secret address, or a password."""

from __future__ import annotations

import base64
import hmac
import logging
import secrets
import socket
import webbrowser
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from socketserver import TCPServer, ThreadingMixIn
from tempfile import TemporaryDirectory
from threading import Thread
from typing import Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from echomq._system import system
from echomq.dashboard.access_control import refused
from echomq.dashboard.wsgi import send
from echomq.identity.errors import EchoMQError

log: Final = logging.getLogger("echomq.dashboard")


def is_loopback(host: str) -> bool:
    """Return whether a host name or address refers to this machine.

    DNS is not consulted, because anybody can point a name at a loopback address.
    """
    try:
        return host.lower() == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False


def with_secret(inner: WSGIApplication, secret: str) -> WSGIApplication:
    """Wrap a WSGI app to serve it only below `/SECRET`. A cookie would also go to other users' ports on this host."""

    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        given, slash, rest = environ.get("PATH_INFO", "").removeprefix("/").partition("/")
        if hmac.compare_digest(given.encode(), secret.encode()):
            return inner(environ | {"SCRIPT_NAME": f"/{secret}", "PATH_INFO": slash + rest}, start_response)
        sentence = "Open the address that `echomq dash` printed when it started, or start it with --password-file."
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
def serving(application: WSGIApplication, host: str = "127.0.0.1", port: int = 0) -> Generator[str]:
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


@contextmanager
def serving_guarded(
    pages: WSGIApplication, host: str = "127.0.0.1", port: int = 0, password: bytes | None = None
) -> Generator[str]:
    """Like `serving`, but require the password. Without one, serve only a new, secret address."""
    secret = secrets.token_hex(16)
    with serving(
        with_secret(pages, secret) if password is None else with_password(pages, password), host, port
    ) as root:
        yield f"{root}{secret}/" if password is None else root


@contextmanager
def opened_in_browser(address: str) -> Generator[None]:
    """Open an address through a private file that redirects to it, since every user can read a browser's arguments."""
    with TemporaryDirectory(prefix="echomq-dash-", ignore_cleanup_errors=True) as folder:
        page = Path(folder, "dashboard.html")
        page.touch(0o600)
        page.write_text(f'<!doctype html><meta http-equiv="refresh" content="0; url={address}">', encoding="utf-8")
        # Open the browser in a thread, because with some browsers the call never returns.
        Thread(target=webbrowser.open, args=(page.as_uri(),), daemon=True).start()
        yield
