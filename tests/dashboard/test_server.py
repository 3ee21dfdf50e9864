"""The two guards of `echomq dash`, called without a socket."""

from __future__ import annotations

from base64 import b64encode

import pytest

from echomq.dashboard.server import local_only, with_password
from support.web import by_wsgi


def greeter(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [environ.get("REMOTE_USER", "").encode()]


@pytest.mark.parametrize(
    ("address", "headers", "status"),
    [
        ("127.0.0.1", {"Host": "localhost:9000"}, 200),
        ("::1", {"Host": "[::1]:9000"}, 200),
        ("192.0.2.1", {}, 403),
        ("", {}, 403),
        ("127.0.0.1", {"Host": "127.0.0.1.example"}, 403),
        ("127.0.0.1", {"Host": ""}, 403),
        ("127.0.0.1", {"X-Forwarded-For": "192.0.2.1"}, 403),
    ],
)
def test_without_a_password_only_this_machine_is_served(address, headers, status):
    assert by_wsgi(local_only(greeter), address=address, headers=headers).status == status


def basic(credentials: str) -> str:
    return f"Basic {b64encode(credentials.encode()).decode()}"


def test_correct_password_is_accepted_with_any_user_name():
    reply = by_wsgi(with_password(greeter, "sé:same".encode()), headers={"Authorization": basic("zoë:sé:same")})
    assert (reply.status, reply.body.decode()) == (200, "zoë")


@pytest.mark.parametrize(
    "given", ["", "Basic", "Basic é", "Basic a", basic("ada:"), basic("ada:sesam"), basic("sesame")]
)
def test_missing_or_wrong_credentials_return_401(given):
    reply = by_wsgi(with_password(greeter, b"sesame"), headers={"Authorization": given})
    assert reply.status == 401
    assert reply.headers["www-authenticate"].startswith("Basic ")
