"""The embedded server has the native module, wherever it was built and the server takes it (protocol §5)."""

from __future__ import annotations

import logging
import subprocess
import sys
from pathlib import Path

import pytest

from echomq import EchoMQ
from echomq.identity.minter import mint
from echomq.protocol.errors import NativeMissingError
from echomq.protocol.verbs import jobs
from echomq.wire import connect
from echomq.wire.embedded import start_on_demand
from echomq.wire.embedded.foreground import status
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from support.embedded import call, is_gone, starts, stop
from support.requirements import each_server, require_compiler
from support.servers import Kind, find_binary, wait_until

REFUSALS = {
    "as a server without modules": "echo \"Bad directive: 'loadmodule'\" >&2; exit 1",
    "without a word": "exit 1",
    "by a crash": "kill -SEGV $$",
}


pytestmark = pytest.mark.usefixtures("short_idle")


@pytest.fixture(autouse=True)
def server_of_the_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ECHOMQ_SERVER_BIN", raising=False)


def picky(path: Path, refusal: str) -> Path:
    """Make a server executable that fails when asked to load a module, and otherwise runs the real server."""
    real = find_binary(Kind.VALKEY)
    path.write_text(f'#!/bin/sh\ncase "$*" in *--loadmodule*) {refusal};; esac\nexec "{real}" "$@"\n')
    path.chmod(0o755)
    return path


@pytest.mark.parametrize("kind", each_server())
def test_the_embedded_server_has_the_module_and_the_app_uses_it(
    home: Path, kind: Kind, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    require_compiler()
    monkeypatch.setenv("ECHOMQ_SERVER_BIN", str(find_binary(kind)))
    mq = EchoMQ(home=home)
    assert mq.connection().wire == 6
    with connect(EmbeddedSource(home)) as conn:
        assert conn.wire == 4
    mq.close()
    assert starts(home) == 1
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


def test_server_starts_without_an_unbuilt_module_and_logs_at_debug_level(
    home: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(start_on_demand, "find_module", lambda: None)
    caplog.set_level(logging.DEBUG, "echomq")
    with connect(EmbeddedSource(home), wire="auto") as conn:
        assert conn.wire == 4
    with pytest.raises(NativeMissingError, match=r"server\.sock has no native commands"):
        connect(EmbeddedSource(home), wire=6)
    messages = [each for each in caplog.records if "module was not built" in each.message]
    assert {each.levelno for each in messages} == {logging.DEBUG}
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


@pytest.mark.table
@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=list(REFUSALS))
def test_server_that_rejects_the_module_restarts_without_it_and_warns(
    home: Path, tmp_path: Path, refusal: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    require_compiler()
    monkeypatch.setenv("ECHOMQ_SERVER_BIN", str(picky(tmp_path / "valkey-server", refusal)))
    with connect(EmbeddedSource(home), wire="auto") as conn:
        assert conn.wire == 4
        assert conn.execute("PING") == b"PONG"
    [warning] = [each.message for each in caplog.records if each.levelno >= logging.WARNING]
    assert "could not load the native module" in warning
    assert "EchoMQ will use scripts instead" in warning
    assert starts(home) == 2


@pytest.mark.parametrize("kind", each_server())
def test_invalid_module_file_does_not_prevent_startup(
    home: Path, tmp_path: Path, kind: Kind, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "echomq.so").write_text("no module")
    monkeypatch.setenv("ECHOMQ_SERVER_BIN", str(find_binary(kind)))
    monkeypatch.setattr(start_on_demand, "find_module", lambda: tmp_path / "echomq.so")
    with connect(EmbeddedSource(home), wire="auto") as conn:
        assert conn.wire == 4
    [warning] = [each.message for each in caplog.records if each.levelno >= logging.WARNING]
    assert str(tmp_path / "echomq.so") in warning


def test_data_written_by_native_commands_is_readable_without_the_module(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_compiler()
    due, later = mint(), mint()
    with connect(EmbeddedSource(home), wire=6) as conn:
        conn.run(jobs.enqueue_at("q", due, b"p", at_ms=1))
        conn.run(jobs.enqueue_at("q", later, b"p", at_ms=2**52))
        assert conn.run(jobs.promote("q")) == 1
        claimed = conn.run(jobs.claim("q"))
        assert claimed is not None
        conn.run(jobs.delay("q", due, claimed.token, at_ms=3))
        conn.run(jobs.reschedule("q", later, at_ms=5))
        stats = str(conn.execute("INFO", "commandstats"))
        assert all(f"cmdstat_emq.{name}:" in stats for name in ("schedule", "promote", "claim", "delay", "reschedule"))
        assert "evalsha:calls=1," in stats  # the preflight's
    stop(home)
    monkeypatch.setattr(start_on_demand, "find_module", lambda: None)
    with connect(EmbeddedSource(home), wire="auto") as conn:
        assert conn.wire == 4
        assert conn.execute("ZRANGE", "emq:{q}:schedule", 0, -1, "WITHSCORES") == [
            [due.encode(), 3.0],
            [later.encode(), 5.0],
        ]
        assert conn.execute("HGET", f"emq:{{q}}:job:{due}", "state") == b"scheduled"
        assert call(home, "COMMAND", "INFO", "EMQ.SCHEDULE") == [None]


SERVE = """
import pathlib, sys
from echomq.wire.embedded import foreground
foreground.find_module = lambda: pathlib.Path(sys.argv[2])
foreground.serve(sys.argv[1], say=lambda words: print(words, flush=True))
"""


@pytest.mark.slow
def test_foreground_server_runs_without_a_module_that_fails_to_load(home: Path, tmp_path: Path) -> None:
    (tmp_path / "echomq.so").write_text("no module")
    words = [sys.executable, "-c", SERVE, str(home), str(tmp_path / "echomq.so")]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            wait_until(lambda: status(home).running, what="the server")
            process.terminate()
            out, err = process.communicate()
        finally:
            process.kill()
    assert process.returncode == 0, err
    assert "could not load the native module" in out
    assert out.splitlines()[-1] == "server stopped"
    assert is_gone(home)
