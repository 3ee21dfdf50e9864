"""Connects that need only the system's authorities share an SSL context, until it may be out of date."""

from __future__ import annotations

import os
import ssl
from types import SimpleNamespace

import pytest

from echomq.wire import tls_contexts
from echomq.wire.tls_contexts import context_for
from echomq.wire.url import TLS, SettingError
from support.subprocesses import python


@pytest.fixture(autouse=True)
def system_file(tmp_path, monkeypatch):
    (tmp_path / "authorities").mkdir()
    (path := tmp_path / "system.pem").touch()
    monkeypatch.setenv("SSL_CERT_FILE", str(path))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "authorities"))
    monkeypatch.setattr(tls_contexts, "_SHARED_S", 3_600)
    return path


def test_context_is_shared_only_among_equal_options_and_never_with_the_program():
    shared, own = context_for(TLS()), TLS().context()
    own.check_hostname = False
    assert context_for(TLS()) is shared
    assert shared.check_hostname
    assert context_for(TLS(verify=False)).verify_mode == ssl.CERT_NONE != shared.verify_mode


CHANGES = {
    "rewritten file": lambda path, _: path.write_text("\n"),
    "deleted file": lambda path, _: path.unlink(),
    "deleted folder": lambda path, _: path.with_name("authorities").rmdir(),
    "SSL_CERT_FILE": lambda _, patch: patch.setenv("SSL_CERT_FILE", os.devnull),
    "SSL_CERT_DIR": lambda path, patch: patch.setenv("SSL_CERT_DIR", f"{path.parent}{os.pathsep}{path.parent}"),
    "SSLKEYLOGFILE": lambda path, patch: patch.setenv("SSLKEYLOGFILE", str(path.with_name("keys"))),
}


@pytest.mark.parametrize("change", CHANGES)
def test_context_is_replaced_after_a_change(system_file, monkeypatch, change):
    before = context_for(TLS())
    CHANGES[change](system_file, monkeypatch)
    assert before is not context_for(TLS()) is context_for(TLS())


def test_context_is_replaced_when_its_time_is_up(monkeypatch):
    monkeypatch.setattr(tls_contexts, "_SHARED_S", 0)
    assert context_for(TLS()) is not context_for(TLS())


def test_context_is_not_shared_if_the_url_names_an_authority(tmp_path):
    tls = TLS(ca_path=str(tmp_path))
    assert context_for(tls) is not context_for(tls)


def test_each_renewal_of_a_file_counts_as_an_outage_for_its_own_ten_seconds(tmp_path, monkeypatch):
    now, folder = [1.0], tmp_path / "own"
    monkeypatch.setattr(tls_contexts, "time", SimpleNamespace(monotonic=lambda: now[0]))
    tls = TLS(ca_path=str(folder))
    for _ in range(2):
        folder.mkdir()
        context_for(tls)
        folder.rmdir()
        with pytest.raises(tls_contexts.RenewalError):
            context_for(tls)
        now[0] += 11
        with pytest.raises(SettingError, match="is not a folder"):
            context_for(tls)


@pytest.mark.slow
@pytest.mark.usefixtures("fresh_interpreters")
@pytest.mark.parametrize(
    "then",
    [
        "if os.fork(): os._exit(os.wait()[1])",
        "import gevent.monkey; gevent.monkey.patch_all(); first = context_for(TLS())",
    ],
    ids=["fork", "gevent"],
)
def test_context_is_not_shared_with_a_forked_child_or_under_gevent(then):
    program = f"""
import os
from echomq.wire.tls_contexts import context_for
from echomq.wire.url import TLS
first = context_for(TLS())
{then}
print(context_for(TLS()) is first)
"""
    assert python("-W", "ignore", "-c", program).stdout == "False\n"
