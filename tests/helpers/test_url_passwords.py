"""No text that we show has the password of a URL."""

from __future__ import annotations

import pickle

import pytest

from echomq import EchoMQ, EchoMQError, Supervisor, Worker
from echomq.dashboard import dashboard
from echomq.helpers.url_passwords import without_passwords


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("redis://:pw@host", "redis://***@host"),
        ("redis://pw@host", "redis://***@host"),
        ("a valkeys://u:p@s/s'@h:1/0?db=1 b", "a valkeys://***@h:1/0?db=1 b"),
        ("['http://a','postgres://u:pw@b']", "['http://a','postgres://***@b']"),
        ("'redis://h?db=1&password=pw&ssl_password=pw'", "'redis://h?db=1&password=***&ssl_password=***'"),
        ("'rediss://user:" + "token" * 10 + " is cut", "'rediss://user:*** is cut"),
    ],
)
def test_password_in_a_url_is_masked(text: str, shown: str) -> None:
    assert without_passwords(text) == without_passwords(shown) == shown


@pytest.mark.parametrize(
    "text",
    [
        "no url",
        "https://host/path?mail=a:b@c",
        "ssh://git@host",
        "unix:///run/user@1000/valkey.sock",
        "redis://user:***@host",
        "redis://host:6379/0?ssl_cert_reqs=none&ssl_check_hostname=no",
        "write valkey://user:password@host or valkey://:PASSWORD@host",
        '{"url":"redis://host:1","to":"a@b"}',
    ],
)
def test_text_without_a_url_password_is_unchanged(text: str) -> None:
    assert without_passwords(text) == text


@pytest.mark.parametrize(
    "misuse",
    [Worker, lambda url: Supervisor([url]), lambda url: dashboard(EchoMQ(), allow=url), lambda url: EchoMQ(wire=url)],
)
def test_error_hides_the_password_of_a_url_passed_as_the_wrong_argument(misuse) -> None:
    with pytest.raises(EchoMQError, match="@127") as caught:
        misuse("valkey://ada:sesame@127.0.0.1:1")
    assert b"sesame" not in pickle.dumps(caught.value)
