"""The embedded server with stale files, unrelated processes, damaged data, a removed folder or no reply."""

from __future__ import annotations

import fcntl
import logging
import os
import re
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from echomq.protocol.errors import EmbeddedServerError
from echomq.wire.embedded import server_supervisor, start_on_demand
from echomq.wire.embedded.folder import locate
from echomq.wire.embedded.server_program import find_binary
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from support.embedded import (
    alive,
    call,
    info,
    is_gone,
    pid_of,
    server_pid,
    stop,
)
from support.raw import RawClient
from support.servers import wait_until

pytestmark = pytest.mark.usefixtures("short_idle")


def test_server_starts_despite_a_stale_socket_and_corrupt_pid_files(home: Path, source: EmbeddedSource) -> None:
    home.mkdir(mode=0o700)
    (home / "server.sock").write_text("not a socket")
    (home / "server.pid").write_text("garbage\0\n")
    (home / "supervisor.pid").write_text("-1\n")
    source.prepare()
    assert pid_of(home, "server.pid") == server_pid(home)


def test_unrelated_process_in_the_pid_file_is_not_killed(home: Path, source: EmbeddedSource) -> None:
    with subprocess.Popen(["sleep", "600"]) as stranger:
        try:
            home.mkdir(mode=0o700)
            (home / "server.pid").write_text(f"{stranger.pid}\n")
            assert not server_supervisor.is_our_server(stranger.pid, str(home), locate(home).socket)
            source.prepare()
            assert stranger.poll() is None
        finally:
            stranger.kill()


def test_orphaned_server_is_stopped_and_replaced(home: Path, source: EmbeddedSource) -> None:
    """As on systems where a process is not told of its parent's death."""
    home.mkdir(mode=0o700)
    (home / "data").mkdir(mode=0o700)
    lock = os.open(home / "server.lock", os.O_RDWR | os.O_CREAT, 0o600)
    fcntl.flock(lock, fcntl.LOCK_EX)
    words = server_supervisor.server_arguments(str(home), locate(home).socket, durable=False)
    with subprocess.Popen([find_binary(), *words], cwd=home / "data", pass_fds=[lock]) as old:
        try:
            os.close(lock)
            (home / "server.pid").write_text(f"{old.pid}\n")
            log = home / "server.log"
            # Its socket exists before it is ready.
            wait_until(lambda: log.exists() and "ready to accept" in log.read_text().lower())
            call(home, "SET", "kept", "yes")
            source.prepare()
            assert old.poll() is not None or not alive(old.pid)
        finally:
            old.kill()
    assert call(home, "GET", "kept") == b"yes"
    assert "outlived" in (home / "supervisor.log").read_text()


def test_server_stops_when_its_folder_is_removed_and_restarts_on_next_use(home: Path, source: EmbeddedSource) -> None:
    source.prepare()
    old = server_pid(home)
    both = (pid_of(home, "supervisor.pid"), old)
    for pid in both:
        os.kill(pid, signal.SIGSTOP)  # nobody puts a file into a folder that is being emptied
    shutil.rmtree(home)
    for pid in both:
        os.kill(pid, signal.SIGCONT)
    wait_until(lambda: not alive(old), what="the end of the server without a folder")
    source.prepare()
    assert server_pid(home) != old
    source.release()
    wait_until(lambda: is_gone(home), what="the server's end")


def test_deleted_socket_is_recreated_on_next_use(home: Path, source: EmbeddedSource) -> None:
    source.prepare()
    (home / "server.sock").unlink()
    source.prepare()
    assert call(home, "PING") == b"PONG"


def test_finished_work_does_not_stay_in_the_file_that_each_start_replays(home: Path, source: EmbeddedSource) -> None:
    def stored_bytes() -> int:
        return int(call(home, "INFO", "persistence").partition(b"aof_current_size:")[2].split()[0])

    source.prepare()
    for _ in range(10):
        call(home, "SET", "key", "x" * 1_000_000)
    wait_until(lambda: stored_bytes() < 5_000_000)


@pytest.mark.slow
def test_start_waits_beyond_its_limit_for_a_loading_server_and_logs_the_progress(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    source = EmbeddedSource(home)
    source.prepare()
    with RawClient(locate(home).socket) as client:
        fill = "for i = 1, 1000 do redis.call('SET', 'k' .. i + 1000 * ARGV[1], 'x') end"
        client.execute_all(("EVAL", fill, 0, n) for n in range(300))  # at least a minute of delayed reading
    source.release()
    wait_until(lambda: is_gone(home), what="the server's end")
    slow = tmp_path / "valkey-server"
    slow.write_text(f'#!/bin/sh\nexec "{find_binary()}" "$@" --key-load-delay 200\n')
    slow.chmod(0o755)
    monkeypatch.setenv("ECHOMQ_SERVER_BIN", str(slow))
    # A stalled server must not count as silent, so the limit is an hour, and this module's clock jumps past it.
    skipped_s = []
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + sum(skipped_s), sleep=time.sleep)
    monkeypatch.setattr(start_on_demand, "time", clock)
    caplog.set_level(logging.INFO, "echomq")
    source = EmbeddedSource(home, start_s=3600)

    def reports() -> int:
        return sum(bool(re.search(r"reading the files in .*: \d+ %", text)) for text in caplog.messages)

    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(source.prepare)
        for count in range(1, 4):
            wait_until(lambda count=count: reports() >= count or waiting.done(), what="a report of progress")
            skipped_s.append(2000)
        call(home, "CONFIG", "SET", "key-load-delay", 0)
        waiting.result()
    assert int(call(home, "DBSIZE")) == 300_000
    source.release()


def test_slow_start_error_blames_a_busy_machine_not_a_shared_disk(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = tmp_path / "gate"
    slow = tmp_path / "valkey-server"
    slow.write_text(f"""#!/bin/sh
case "$*" in *--unixsocket*) while [ ! -e "{gate}" ]; do sleep 0.01; done ;; esac
exec "{find_binary()}" "$@"
""")
    slow.chmod(0o755)
    monkeypatch.setenv("ECHOMQ_SERVER_BIN", str(slow))
    starter, other = EmbeddedSource(home, start_s=0.2), EmbeddedSource(home, start_s=0.2)
    with pytest.raises(
        EmbeddedServerError, match=r"this machine may be very busy; the server is still starting, so try again"
    ):
        starter.prepare()
    pid_of(home, server_supervisor.SUPERVISOR_PID)
    with pytest.raises(EmbeddedServerError, match=r"supervisor \d+ is running, .* try again"):
        other.prepare()
    gate.touch()
    patient = EmbeddedSource(home)
    patient.prepare()
    for source in (starter, other, patient):
        source.release()


def test_frozen_server_raises_a_does_not_answer_error(home: Path, source: EmbeddedSource) -> None:
    source.prepare()
    pid = server_pid(home)
    os.kill(pid, signal.SIGSTOP)
    try:
        with pytest.raises(EmbeddedServerError, match="accepts connections but does not answer"):
            EmbeddedSource(home, start_s=0.2).prepare()
    finally:
        os.kill(pid, signal.SIGCONT)


def test_truncated_aof_is_repaired_by_the_server_and_logged(home: Path) -> None:
    file = _filled(home)
    size = file.stat().st_size
    os.truncate(file, size - 5)
    source = EmbeddedSource(home)
    source.prepare()
    assert int(call(home, "DBSIZE")) == 99
    assert "runcat" in (home / "server.log").read_text()
    source.release()


@pytest.mark.deadline(60)
def test_corrupt_aof_error_gives_working_repair_commands(home: Path) -> None:
    file = _filled(home)
    whole = file.read_bytes()
    place = whole.index(b"k50")
    file.write_bytes(whole[: place - 5] + b"!!!!!" + whole[place:])
    before = {path: path.read_bytes() for path in file.parent.iterdir()}
    source = EmbeddedSource(home)
    with pytest.raises(EmbeddedServerError) as caught:
        source.prepare()
    text = str(caught.value)
    assert "its log says:\nBad file format" in text
    assert f"The file {file} is damaged" in text
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == before
    wait_until(lambda: is_gone(home))
    copy, mend = (line.strip() for line in text.splitlines() if line.startswith("  "))
    subprocess.run(copy, shell=True, check=True)
    subprocess.run(mend, shell=True, check=True, input=b"y\n", stdout=subprocess.DEVNULL)
    source.prepare()
    assert int(call(home, "DBSIZE")) == 50
    source.release()


def test_corrupt_base_file_error_suggests_moving_the_data_aside(home: Path) -> None:
    file = _filled(home, rewrite=True)
    base = next(file.parent.glob("*.base.aof"))
    base.write_bytes(b"garbage" + base.read_bytes()[7:])
    with pytest.raises(EmbeddedServerError, match=r"(?s)its log says.*move .*data aside to start with no data"):
        EmbeddedSource(home).prepare()


def test_the_folder_is_logged_once(home: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "echomq")
    for _ in range(3):
        source = EmbeddedSource(home)
        source.prepare()
        source.release()
    assert [record.getMessage() for record in caplog.records].count(f"embedded server: using the folder {home}") == 1


def test_error_suggests_another_machine_if_the_folder_is_locked_but_no_server_answers(home: Path) -> None:
    """As with a folder on a network share whose server runs on another machine."""
    home.mkdir(mode=0o700)
    (home / "data").mkdir(mode=0o700)
    with (home / "start.lock").open("wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        source = EmbeddedSource(home, start_s=0.2)
        with pytest.raises(EmbeddedServerError, match="another machine or container"):
            source.prepare()
        (home / "supervisor.pid").write_text("123\nelsewhere\n")
        with pytest.raises(EmbeddedServerError, match=r"supervisor 123 on host 'elsewhere', but this host is"):
            source.prepare()
        source.release()


def _filled(home: Path, *, rewrite: bool = False) -> Path:
    """Leave a stopped server's folder with a hundred keys, and return the file that holds them."""
    source = EmbeddedSource(home)
    source.prepare()
    for number in range(100):
        call(home, "SET", f"k{number}", "value")
    if rewrite:
        call(home, "BGREWRITEAOF")
        wait_until(lambda: info(home, "persistence")["aof_rewrite_in_progress"] == "0")
    source.release()
    stop(home)
    return max((home / "data" / "appendonlydir").glob("*.incr.aof"))


@pytest.mark.parametrize(("excess", "left"), [(0, "server.log"), (1, "server.log.1")])
def test_only_a_log_beyond_the_limit_is_rotated(tmp_path: Path, excess: int, left: str) -> None:
    (tmp_path / "server.log").write_bytes(bytes(server_supervisor.LOG_LIMIT + excess))
    server_supervisor.rotate_log(str(tmp_path / "server.log"))
    assert [path.name for path in tmp_path.iterdir()] == [left]
