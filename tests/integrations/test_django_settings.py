"""How `echomq.django` treats the `TASKS` setting: the password in Django's error reports, and the `mask` option."""

from __future__ import annotations

from pathlib import Path
from textwrap import dedent

import pytest

from support.subprocesses import python

REPORT = """
import os, sys, django
from django.conf import settings
from django.views.debug import ExceptionReporter

entry = {"BACKEND": "echomq.django.Backend", "OPTIONS": eval(os.environ["OPTIONS"])}
kind = type(entry["OPTIONS"])
settings.configure(DEBUG=True, SECRET_KEY="test", INSTALLED_APPS=["echomq.django"], TASKS=kind(default=kind(entry)))
django.setup()
del entry

from django.tasks import task
from echomq.django import mq
from echomq.errors import ConnectError

@task
def welcome(): ...

assert mq.backend.connections.server.target.password == "top secret"
try:
    welcome.enqueue()
except ConnectError:
    report = ExceptionReporter(None, *sys.exc_info())
print(report.get_traceback_text(), report.get_traceback_html())
"""


@pytest.mark.table
@pytest.mark.parametrize(
    "options",
    [
        "dict(url='unix://:top secret@{path}')",
        "frozendict(url='redis+socket://{path}?password=top secret')",
        "frozendict(url='unix://{path}', password='top secret')",
    ],
)
def test_error_mail_and_debug_page_show_the_server_without_its_password(options: str, tmp_path: Path) -> None:
    done = python("-c", REPORT, OPTIONS=options.format(path=tmp_path / "absent.sock"))
    assert done.returncode == 0, done.stderr
    assert "echomq.django.Backend" in done.stdout
    assert "top secret" not in done.stdout


@pytest.mark.slow
def test_debug_page_does_not_show_a_password_that_the_server_has_refused(start_server) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "on", ">another", "+@all")
    done = python("-c", REPORT, OPTIONS=f"dict(url='unix://ann:top secret@{server.socket_path}')")
    assert done.returncode == 0, done.stderr
    assert "WRONGPASS" in done.stdout
    assert "top secret" not in done.stdout


@pytest.mark.slow
def test_mask_is_checked_although_its_annotations_cannot_be_evaluated() -> None:
    text = """
        from django.core.exceptions import ImproperlyConfigured
        from echomq.django._settings import loaded_mask

        def undefined(name: str, value: Any) -> Any: ...
        def invalid(name: str, value: "int" | None): ...
        def too_short(value: Any): ...

        assert loaded_mask("default", undefined) is undefined
        assert loaded_mask("default", invalid) is invalid
        for unsuitable in (too_short, dict):
            try:
                loaded_mask("default", unsuitable)
            except ImproperlyConfigured as error:
                print(error)
    """
    done = python("-c", dedent(text))
    assert done.returncode == 0, done.stderr
    assert "too_short" in done.stdout
    assert "<class 'dict'>" in done.stdout
