"""The embedded server starts on first use, is shared, stops after its last user and restarts after a crash."""

from __future__ import annotations

import os
import signal
import stat
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from echomq.protocol.errors import EmbeddedServerError
from echomq.wire.embedded import locks
from echomq.wire.embedded.folder import locate
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from support.embedded import (
    DEFAULT_FSYNC,
    IDLE,
    User,
    alive,
    call,
    folder,
    is_gone,
    pid_of,
    server_pid,
    starts,
)
from support.raw import RawClient
from support.servers import wait_until

pytestmark = pytest.mark.usefixtures("short_idle")


def test_first_use_starts_a_private_persistent_server(home: Path, source: EmbeddedSource) -> None:
    target = source.prepare()
    assert target.path == str(home / "server.sock")
    assert stat.S_IMODE(home.stat().st_mode) == 0o700
    assert stat.S_IMODE(Path(target.path).stat().st_mode) == 0o700
    promised = {
        b"port": b"0",
        b"appendonly": b"yes",
        b"appendfsync": DEFAULT_FSYNC,
        b"maxmemory-policy": b"noeviction",
        b"save": b"",
        b"hash-max-listpack-value": b"1024",
        b"aof-load-truncated": b"yes",
        b"enable-debug-command": b"no",
    }
    for name, value in promised.items():
        assert call(home, "CONFIG", "GET", name) == [name, value]


def test_a_second_use_finds_the_same_server(home: Path, source: EmbeddedSource) -> None:
    source.prepare()
    before = server_pid(home)
    source.prepare()
    other = EmbeddedSource(home)
    other.prepare()
    other.release()
    assert server_pid(home) == before


@pytest.mark.slow
def test_eight_simultaneous_processes_start_only_one_server(home: Path) -> None:
    users = [User(home) for _ in range(8)]
    try:
        assert {user.read_line() for user in users} == {str(home / "server.sock")}
        assert starts(home) == 1
    finally:
        for user in users:
            user.kill()
    wait_until(lambda: is_gone(home), what="the server's end")


def test_server_runs_until_the_last_thread_releases_it(home: Path) -> None:
    sources = [EmbeddedSource(home) for _ in range(8)]
    threads = [threading.Thread(target=each.prepare) for each in sources]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    pid = server_pid(home)
    for each in sources[:-1]:
        each.release()
    time.sleep(4 * float(IDLE))
    assert not is_gone(home)
    assert server_pid(home) == pid
    sources[-1].release()
    wait_until(lambda: is_gone(home), what="the server's end")


def test_server_survives_sigkill_of_its_starter_and_stops_after_the_last_client(home: Path) -> None:
    starter, other = User(home), User(home)
    starter.read_line()
    other.read_line()
    pid = server_pid(home)
    starter.kill()
    assert server_pid(home) == pid
    other.kill()
    wait_until(lambda: is_gone(home), what="the server's end")
    assert not alive(pid)


def test_acknowledged_writes_survive_a_server_kill(home: Path, source: EmbeddedSource) -> None:
    source.prepare()
    for _ in range(3):
        with RawClient(locate(home).socket) as client:
            last = client.execute("INCR", "n")
            for number in range(500):
                last = client.execute("INCR", "n")
                client.execute("SET", f"k{last}", number)
            # everysec lets a write wait while an fsync is under way: the promise is for a disk that keeps up.
            wait_until(lambda: b"aof_buffer_length:0\r\n" in client.execute("INFO", "persistence"))
            os.kill(server_pid(home), signal.SIGKILL)
        source.prepare()
        assert call(home, "GET", "n") == str(last).encode()
        assert call(home, "EXISTS", f"k{last}") == 1
    assert starts(home) == 4


def test_the_server_dies_with_its_supervisor_and_comes_back_with_its_data(home: Path, source: EmbeddedSource) -> None:
    source.prepare()
    call(home, "SET", "kept", "yes")
    server = server_pid(home)
    owner = pid_of(home, "supervisor.pid")
    os.kill(owner, signal.SIGKILL)
    wait_until(lambda: not alive(owner))
    source.prepare()
    assert server_pid(home) != server
    assert not alive(server)
    assert call(home, "GET", "kept") == b"yes"


def test_the_server_is_gone_soon_after_its_last_user_and_keeps_its_data(home: Path) -> None:
    source = EmbeddedSource(home)
    source.prepare()
    call(home, "SET", "kept", "yes")
    source.release()
    wait_until(lambda: is_gone(home), what="the server's end")
    assert not (home / "server.pid").exists()
    source.prepare()
    assert call(home, "GET", "kept") == b"yes"
    source.release()


def test_by_default_the_server_is_gone_within_30_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    from echomq.wire.embedded.start_on_demand import idle_s

    monkeypatch.delenv("ECHOMQ_IDLE_SECONDS")
    assert 5 <= idle_s() <= 20  # and a poll of at most one second
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", "soon")
    with pytest.raises(EmbeddedServerError, match="'soon'"):
        idle_s()


@pytest.mark.slow
def test_client_arriving_around_idle_shutdown_gets_a_working_server(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", "0.05")
    for turn in range(12):
        source = EmbeddedSource(home)
        source.prepare()
        with RawClient(locate(home).socket) as client:
            for number in range(50):
                assert client.execute("INCR", f"turn{turn}") == number + 1
        source.release()
        # Arrive at another point of the old server's shutdown each time. The test must pass after any delay.
        time.sleep(0.04 + turn * 0.01)
    source.prepare()
    assert int(call(home, "DBSIZE")) == 12
    source.release()


def test_client_arriving_during_shutdown_gets_a_new_server(home: Path) -> None:
    source = EmbeddedSource(home)
    source.prepare()
    old = server_pid(home)
    os.kill(old, signal.SIGSTOP)  # its end now takes as long as we like
    source.release()
    wait_until(lambda: "stopping server" in (home / "supervisor.log").read_text(), what="the stop")
    assert locks.is_held(locate(home), home / "users.lock", shared=True)
    arriving = threading.Thread(target=source.prepare)
    arriving.start()
    os.kill(old, signal.SIGCONT)
    arriving.join()
    assert server_pid(home) != old
    source.release()


@pytest.mark.slow
def test_forked_child_that_uses_the_server_keeps_it_after_the_parent_dies(home: Path, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    user = User(home, str(tmp_path / "fifo"))
    user.read_line()
    user.send_line("fork-idle")
    child = int(user.read_line())
    user.send_line("fork-user")
    assert user.read_line() == str(home / "server.sock")
    pid = server_pid(home)
    user.kill()
    time.sleep(4 * float(IDLE))
    assert not is_gone(home)  # the child that took a hold of its own keeps the server
    assert server_pid(home) == pid
    assert alive(child)
    hold_open = os.open(tmp_path / "fifo", os.O_RDWR)
    os.write(hold_open, b"x")  # one of the two goes
    os.write(hold_open, b"x")
    wait_until(lambda: is_gone(home), what="the server's end")
    os.close(hold_open)


@pytest.mark.slow
def test_a_forked_child_that_does_not_use_the_server_does_not_keep_it(home: Path, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    user = User(home, str(tmp_path / "fifo"))
    user.read_line()
    user.send_line("fork-idle")
    child = int(user.read_line())
    user.kill()
    try:
        wait_until(lambda: is_gone(home), what="the server's end")
        assert alive(child)
    finally:
        os.kill(child, signal.SIGKILL)


@pytest.mark.slow
def test_subprocess_of_a_client_does_not_keep_the_server_alive(home: Path) -> None:
    user = User(home)
    user.read_line()
    user.send_line("spawn")
    program = int(user.read_line())
    user.kill()
    try:
        wait_until(lambda: is_gone(home), what="the server's end")
        assert alive(program)
    finally:
        os.kill(program, signal.SIGKILL)


def test_server_stops_even_if_started_with_signals_blocked(home: Path) -> None:
    source = EmbeddedSource(home)
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGCHLD, signal.SIGINT})
    try:
        source.prepare()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    source.release()
    wait_until(lambda: is_gone(home), what="the server's end")


STARTS = """
import sys
from pathlib import Path
from echomq.wire.embedded.start_on_demand import EmbeddedSource

source = EmbeddedSource(sys.argv[1])
try:
    source.prepare()
    report = "up"
except BaseException as error:
    report = repr(error)
Path(sys.argv[2]).write_text(report)
source.release()
"""


@pytest.mark.slow
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&-", "<&- 2>&-", ">&- 2>&-", "<&- >&- 2>&-"])
def test_server_starts_from_a_program_with_closed_standard_streams(home: Path, tmp_path: Path, closed: str) -> None:
    report = tmp_path / "report"
    words = ["/bin/sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-c", STARTS, str(home), str(report)]
    assert subprocess.run(words, check=False).returncode == 0
    assert report.read_text() == "up"


@pytest.mark.table
@pytest.mark.parametrize("name", ["plain", "sp ace", "ü-日本", "q\"uo'te", "back\\slash", "#hash %n $HOME", "-dash"])
def test_server_starts_in_folders_with_special_characters(name: str) -> None:
    with folder(name) as home:
        source = EmbeddedSource(home)
        source.prepare()
        assert call(home, "CONFIG", "GET", "dir")[1].decode() == str(home / "data")
        source.release()


@pytest.mark.parametrize("step", ["try_start_lock", "tracked_pipe", "close"])
def test_signal_handler_can_use_the_server_whose_start_it_interrupted(
    home: Path, source: EmbeddedSource, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    original, inner, served = getattr(locks, step), EmbeddedSource(home), []

    def interrupted(*args: object) -> object:
        monkeypatch.setattr(locks, step, original)
        signal.raise_signal(signal.SIGUSR1)
        return original(*args)

    monkeypatch.setattr(locks, step, interrupted)
    before = signal.signal(signal.SIGUSR1, lambda *_: served.append(inner.prepare()))
    try:
        assert [source.prepare()] == served
        assert starts(home) == 1
    finally:
        signal.signal(signal.SIGUSR1, before)
        inner.release()
