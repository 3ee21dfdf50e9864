"""`echomq server`: the embedded server in the foreground, and its state from outside."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from echomq.protocol.errors import EmbeddedServerError
from echomq.wire.embedded.foreground import serve, status
from echomq.wire.embedded.probe import ServerAnswer
from echomq.wire.embedded.server_program import find_binary
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from echomq.wire.url import parse_url
from support.embedded import DEFAULT_FSYNC, IDLE, alive, call, is_gone, pid_of, server_pid
from support.servers import wait_until

SERVE = """
import sys
from echomq.wire.embedded.foreground import serve
serve(sys.argv[1], say=lambda words: print(words, flush=True))
"""


pytestmark = pytest.mark.usefixtures("short_idle")


@pytest.fixture
def foreground(home: Path) -> Iterator[subprocess.Popen[str]]:
    words = [sys.executable, "-c", SERVE, str(home)]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            wait_until(lambda: status(home).running, what="the server")
            yield process
        finally:
            process.kill()


@pytest.mark.slow
def test_foreground_server_outlives_its_clients_and_stops_on_sigint(
    home: Path, foreground: subprocess.Popen[str]
) -> None:
    source = EmbeddedSource(home)
    source.prepare()
    assert pid_of(home, "supervisor.pid") == foreground.pid
    call(home, "SET", "kept", "yes")
    server = server_pid(home)
    source.release()
    time.sleep(4 * float(IDLE))
    assert alive(server), "it does not go for want of users"
    foreground.send_signal(signal.SIGINT)
    out, err = foreground.communicate()
    assert foreground.returncode == 0, err
    assert out.splitlines()[0] == f"server in {home}"
    assert out.splitlines()[-1] == "server stopped"
    assert is_gone(home)
    source.prepare()
    assert call(home, "GET", "kept") == b"yes"
    source.release()


@pytest.mark.parametrize(
    ("flags", "fsync"),
    [
        ("--home . --durable", b"always"),
        ("--home . --no-durable", b"everysec"),
        ("--home .", DEFAULT_FSYNC),
        ("--app tasks:mq", b"everysec"),
        ("--app tasks:mq --durable", b"always"),
    ],
)
def test_flag_or_else_the_app_decides_whether_every_write_is_synced(home: Path, flags: str, fsync: bytes) -> None:
    home.mkdir(0o700)
    (home / "tasks.py").write_text("from echomq import EchoMQ\nmq = EchoMQ(home='.', durable=False)")
    with subprocess.Popen([sys.executable, "-m", "echomq", "server", *flags.split()], cwd=home) as process:
        try:
            wait_until(lambda: status(home).running, what="the server")
            assert call(home, "CONFIG", "GET", "appendfsync") == [b"appendfsync", fsync]
        finally:
            process.kill()


REPORT_NULL_FILES = """
import os, pathlib, sys
are_null = [os.path.samestat(os.fstat(number), os.stat(os.devnull)) for number in range(3)]
pathlib.Path(sys.argv[1]).write_text(str(are_null))
"""


@pytest.mark.slow
def test_foreground_server_runs_with_standard_streams_closed(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrapper, report = tmp_path / "valkey-server", tmp_path / "report"
    wrapper.write_text(f"""#!/bin/sh
case "$*" in *--unixsocket*) "{sys.executable}" -c "{REPORT_NULL_FILES}" "{report}" ;; esac
exec "{find_binary()}" "$@"
""")
    wrapper.chmod(0o755)
    monkeypatch.setenv("ECHOMQ_SERVER_BIN", str(wrapper))
    words = ["/bin/sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", sys.executable, "-c", SERVE, str(home)]
    with subprocess.Popen(words) as process:
        try:
            wait_until(lambda: status(home).running, what="the server")
            assert report.read_text() == "[True, True, True]"
            process.send_signal(signal.SIGINT)
            assert process.wait() == 0
        finally:
            process.kill()
    for name in ("start.lock", "users.lock", "server.lock"):
        assert (home / name).read_bytes() == b""


@pytest.mark.slow
def test_printed_url_points_to_the_server_socket(home: Path, foreground: subprocess.Popen[str]) -> None:
    foreground.terminate()
    out, _ = foreground.communicate()
    url = next(word.rstrip(",") for word in out.split() if word.startswith("unix://"))
    assert parse_url(url).path == str(home / "server.sock") == status(home).socket
    assert status(home).url == url


@pytest.mark.slow
@pytest.mark.usefixtures("foreground")
def test_second_server_is_refused_with_the_pid_of_the_first(home: Path) -> None:
    with pytest.raises(EmbeddedServerError, match=rf"supervisor pid {pid_of(home, 'supervisor.pid')}"):
        serve(home)


@pytest.mark.slow
def test_supervisor_exits_with_the_reason_when_its_server_is_killed(
    home: Path, foreground: subprocess.Popen[str]
) -> None:
    server = server_pid(home)
    os.kill(server, signal.SIGKILL)
    _, err = foreground.communicate()
    assert foreground.returncode != 0
    assert "killed by signal 9" in err


@pytest.mark.slow
@pytest.mark.parametrize("prelude", ["", "import ctypes; ctypes.CDLL = lambda _: None"], ids=["Linux", "no prctl"])
def test_the_server_ends_with_a_killed_supervisor(home: Path, prelude: str) -> None:
    with subprocess.Popen([sys.executable, "-c", prelude + SERVE, str(home)], stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: status(home).running, what="the server")
            server = server_pid(home)
        finally:
            process.kill()
    wait_until(lambda: not alive(server), what="the server's end")


def test_status_reports_the_server_state_without_starting_it(home: Path) -> None:
    before = status(home)
    assert (before.running, before.supervised, before.in_use, before.reach) == (
        False,
        False,
        False,
        ServerAnswer.ABSENT,
    )
    assert not home.exists()
    source = EmbeddedSource(home)
    source.prepare()
    during = status(home)
    assert (during.running, during.supervised, during.in_use) == (True, True, True)
    assert during.server_pid == server_pid(home)
    source.release()
    wait_until(lambda: is_gone(home), what="the server's end")
    after = status(home)
    assert (after.running, after.supervised, after.in_use, after.server_pid) == (False, False, False, None)
