"""The two guards of `echomq dash`, and how it opens a browser."""

from __future__ import annotations

import queue
import re
from base64 import b64encode
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest

from echomq.dashboard.server import opened_in_browser, serving_guarded, with_password, with_secret
from support.web import by_wsgi, over_http


def greeter(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [environ.get("REMOTE_USER", "").encode()]


def echo_path(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{environ['SCRIPT_NAME']} {environ['PATH_INFO']}".encode()]


@pytest.mark.parametrize(("path", "seen"), [("/5f0c", "/5f0c "), ("/5f0c/", "/5f0c /"), ("/5f0c/a/b", "/5f0c /a/b")])
def test_pages_below_the_secret_get_it_as_their_prefix(path, seen):
    assert by_wsgi(with_secret(echo_path, "5f0c"), path).body.decode() == seen


@pytest.mark.parametrize("path", ["", "/", "/jobs", "/5f0/", "/5f0cc/", "//5f0c/", "/jobs/5f0c/", "/é/"])
def test_every_other_path_is_refused_without_showing_the_secret(path):
    reply = by_wsgi(with_secret(echo_path, "5f0c"), path)
    assert (reply.status, b"5f0c" in reply.body) == (403, False)


def test_each_start_has_a_long_secret_of_its_own():
    with serving_guarded(echo_path) as first, serving_guarded(echo_path) as second:
        secrets = {re.fullmatch(r"http://127\.0\.0\.1:\d+/(\w{32})/", address)[1] for address in (first, second)}
        assert (len(secrets), over_http(first).status) == (2, 200)


def test_browser_gets_a_private_file_instead_of_the_address(monkeypatch):
    opened = queue.Queue()
    monkeypatch.setattr("webbrowser.open", opened.put)
    with opened_in_browser("http://127.0.0.1:1/5f0c-secret/"):
        argument = opened.get(timeout=30)
        page = Path(url2pathname(urlsplit(argument).path))
        assert "5f0c-secret" not in argument
        assert 'content="0; url=http://127.0.0.1:1/5f0c-secret/"' in page.read_text()
        assert [path.stat().st_mode & 0o077 for path in (page, page.parent)] == [0, 0]
    assert not page.parent.exists()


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
