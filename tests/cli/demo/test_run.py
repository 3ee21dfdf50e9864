"""The demo as a user runs it: real files with odd names, two at once, killed, interrupted, and nothing left behind."""

from __future__ import annotations

import json
import os
import pty
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from support.cli_fixtures import RunCli
from support.embedded import IDLE, alive, call, folder
from support.requirements import require_linux
from support.servers import wait_until

pytestmark = pytest.mark.chaos

ECHOMQ = [sys.executable, "-m", "echomq.cli"]


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch, home: Path) -> None:
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", IDLE)
    monkeypatch.setenv("ECHOMQ_HOME", str(home))
    monkeypatch.delenv("FORCE_COLOR", raising=False)


@pytest.fixture
def home() -> Iterator[Path]:
    with folder("h") as path:
        yield path


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """A folder with 60 files, some of whose names make trouble."""
    root = tmp_path / "files"
    root.mkdir()
    for number in range(52):
        (root / f"plain-{number:02}.txt").write_bytes(b"x" * number * 1000)
    deep = root / "a" / "b" / "c"
    deep.mkdir(parents=True)
    for name in (
        b"two\nlines",
        b"not\xffutf8\xfe" if sys.platform == "linux" else b"macOS takes only utf8",
        "gr\u00fc\u00df \u2603".encode(),
        b"'quoted\"",
        b"[red]rich[red]",
        b" ",
        b"\\",
        b"-x",
    ):
        (deep / os.fsdecode(name)).write_bytes(name)
    (root / "empty folder").mkdir()
    return root


def demo(*argv: str, **settings: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*ECHOMQ, "demo", *argv], capture_output=True, text=True, check=False, **settings)


def totals(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    (line,) = done.stdout.splitlines()
    read: dict[str, Any] = json.loads(line)
    return read


def left_on(home: Path) -> list[bytes]:
    """The keys of queues on the folder's server, which has to be running."""
    keys: list[bytes] = call(home, "KEYS", "emq:*")
    return keys


@pytest.fixture
def keeper(home: Path) -> Iterator[None]:
    """Keep the embedded server running, so that it can be inspected after the demo exits."""
    from echomq.wire.embedded.start_on_demand import EmbeddedSource

    source = EmbeddedSource(home)
    source.prepare()
    yield
    source.release()


LONG_DEMO = """
import contextlib, runpy, sys
from echomq.cli.demo import run

@contextlib.contextmanager
def announced(*args, start=run._worker_process):
    with start(*args) as worker:
        print(worker.pid, file=sys.stderr, flush=True)
        yield worker

run._worker_process, run.AHEAD_MS, run.STALL_S = announced, 600_000, 600
runpy.run_module("echomq.cli", run_name="__main__")
"""


@contextmanager
def long_demo(home: Path, *argv: str) -> Iterator[tuple[subprocess.Popen[str], int]]:
    """Start a demo that would outlast the test. Yield it and its worker's pid, once it has a queue."""
    words = [sys.executable, "-c", LONG_DEMO, "demo", *argv]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None
            worker = int(process.stderr.readline())
            wait_until(lambda: left_on(home), what="a queue on the server")
            yield process, worker
        finally:
            process.kill()


@pytest.mark.usefixtures("keeper")
def test_every_file_is_hashed_once_whatever_its_name(files: Path, home: Path) -> None:
    (files / "link").symlink_to(files / "plain-01.txt")
    (files / "dangling").symlink_to(files / "nowhere")
    (files / "round").symlink_to(files)
    os.mkfifo(files / "pipe")
    with socket.socket(socket.AF_UNIX) as listener:
        with chdir(files):  # the whole path may be too long for a socket
            listener.bind("socket")
        done = demo(str(files), "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stderr == ""
    answer = totals(done)
    assert answer["ok"] is True
    assert answer["problems"] == []
    assert answer["folder"] == str(files)
    assert (answer["files"], answer["hashed"], answer["hashed_once"], answer["compared"]) == (60, 60, 60, 60)
    assert answer["bytes"] == sum(
        path.lstat().st_size for path in files.rglob("*") if path.is_file() and not path.is_symlink()
    )
    assert (answer["links"], answer["special"]) == (3, 2)
    for heading in ("missing", "repeated", "differing", "changed", "vanished", "unreadable", "left_out"):
        assert answer[heading] == []
    jobs = answer["jobs"]
    assert jobs["failures"] == 4  # two of the one that succeeds, two of the one that never does
    assert (jobs["dead"], jobs["snoozes"]) == (1, 1)
    assert jobs["occurrences"] >= 3
    assert jobs["done"] == 60 + jobs["occurrences"]
    (dead_job,) = answer["morgue"]
    assert dead_job["failures"] == 2
    assert "always fails" in dead_job["error"]
    late = answer["lateness_ms"]
    assert late["jobs"] == 20 + jobs["occurrences"]
    assert 0 <= late["earliest"] <= late["median"] <= late["worst"]
    assert left_on(home) == []


def test_demo_prints_plain_lines_without_a_terminal(files: Path) -> None:
    done = demo(str(files), env=os.environ | {"FORCE_COLOR": "1", "PYTHONIOENCODING": "ascii"})
    assert done.returncode == 0, done.stdout + done.stderr
    assert "\x1b" not in done.stdout
    assert "\r" not in done.stdout
    lines = done.stdout.splitlines()
    assert lines[0].startswith("60 files under ")
    assert any("pending" in line and "jobs/s" in line for line in lines)
    assert lines[-1].startswith("ok: every file was hashed exactly once")


def test_demo_shows_a_table_on_a_terminal(files: Path) -> None:
    ours, theirs = pty.openpty()
    with subprocess.Popen(
        [*ECHOMQ, "demo", str(files)],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env=os.environ | {"TERM": "xterm", "COLUMNS": "120"},
    ) as process:
        os.close(theirs)
        shown = b""
        with suppress(OSError):  # how Linux says that the other side has gone
            while chunk := os.read(ours, 65536):
                shown += chunk
        process.wait()
    os.close(ours)
    assert process.returncode == 0, shown.decode(errors="replace")
    assert b"\x1b[" in shown
    for heading in (b"pending", b"scheduled", b"active", b"done", b"dead", b"jobs/s", b"late"):
        assert heading in shown
    assert b"ok: every file was hashed exactly once" in shown


@pytest.mark.usefixtures("quick_demo")
def test_demo_succeeds_on_an_empty_folder(run_cli: RunCli, tmp_path: Path) -> None:
    done = run_cli("demo", str(tmp_path), "--json")
    assert done.code == 0, done.out + done.err
    answer = done.json
    assert (answer["ok"], answer["files"], answer["hashed"]) == (True, 0, 0)
    # The jobs that show something run all the same, without a file.
    assert (answer["jobs"]["failures"], answer["jobs"]["snoozes"], answer["jobs"]["dead"]) == (4, 1, 1)


@pytest.mark.parametrize(
    ("named", "message"),
    [
        ("missing", "there is no folder"),
        ("file", "is not a folder"),
        ("file/below", "is not a folder"),
        ("", "FOLDER must not be empty"),
    ],
)
def test_path_that_is_not_a_folder_exits_2_before_the_server_starts(
    run_cli: RunCli, tmp_path: Path, home: Path, named: str, message: str
) -> None:
    (tmp_path / "file").write_text("")
    done = run_cli("demo", str(tmp_path / named) if named else "")
    assert (done.code, done.out) == (2, "")
    assert message in done.err
    assert not home.exists()


def test_server_that_cannot_start_exits_1_without_a_traceback(files: Path) -> None:
    done = demo(str(files), env=os.environ | {"ECHOMQ_SERVER_BIN": "/nowhere/valkey-server"})
    assert done.returncode == 1
    assert "/nowhere/valkey-server" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.usefixtures("quick_demo")
def test_demo_skips_the_embedded_servers_folder(run_cli: RunCli, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    own = files / ".echomq"
    monkeypatch.setenv("ECHOMQ_HOME", str(own))
    try:
        done = run_cli("demo", str(files), "--json")
        again = run_cli("demo", str(files), "--json")
    finally:
        from support.embedded import stop

        stop(own)
    assert done.code == again.code == 0
    assert again.json["files"] == 60
    assert again.json["left_out"] == [str(own)]


@pytest.mark.usefixtures("keeper")
def test_concurrent_demos_use_separate_queues(files: Path, home: Path) -> None:
    both = [
        subprocess.Popen(
            [*ECHOMQ, "demo", str(files), "--json"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        for _ in range(2)
    ]
    answers: list[dict[str, Any]] = []
    for process in both:
        out, err = process.communicate()
        assert process.returncode == 0, out + err
        answers.append(json.loads(out))
    assert answers[0]["queue"] != answers[1]["queue"]
    assert [answer["hashed_once"] for answer in answers] == [60, 60]
    assert left_on(home) == []


@pytest.mark.usefixtures("keeper")
def test_sigint_stops_the_demo_and_leaves_no_keys_or_worker(files: Path, home: Path) -> None:
    with long_demo(home, str(files)) as (process, worker):
        process.send_signal(signal.SIGINT)
        out, err = process.communicate()
    # A shell reports both as 130. Python ends by the signal if it arrived inside an `exec`, as in making a dataclass.
    assert process.returncode in (130, -signal.SIGINT), out + err
    assert "interrupted" in err
    assert "Traceback" not in err
    assert left_on(home) == []
    assert not alive(worker)


def threads_of(pid: int) -> set[int]:
    return {each.id for each in psutil.Process(pid).threads()}


def connections_to(home: Path) -> set[str]:
    """The inodes of the connections to the server, including those not yet accepted."""
    lines = Path("/proc/net/unix").read_text().splitlines()
    return {line.split()[6] for line in lines if str(home / "server.sock") in line}


@pytest.mark.usefixtures("keeper")
def test_worker_deletes_the_queue_if_the_demo_dies_while_it_connects(home: Path, tmp_path: Path) -> None:
    require_linux("the list of connections that a server has yet to accept")
    call(home, "SET", "emq:{demo-1}:pending", "what the demo has left")
    argv = [sys.executable, "-m", "echomq.cli.demo.run", "demo-1", str(home), str(tmp_path), "1"]
    server = int(call(home, "INFO", "server").partition(b"process_id:")[2].split()[0])
    before = connections_to(home)
    os.kill(server, signal.SIGSTOP)
    try:
        worker = subprocess.Popen(argv, stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        wait_until(lambda: connections_to(home) - before, what="the worker at the server's door")
        assert worker.stdin is not None
        assert worker.stderr is not None
        threads = threads_of(worker.pid)
        worker.stdin.close()
        wait_until(lambda: threads - threads_of(worker.pid), what="the worker's hearing of it")
    finally:
        os.kill(server, signal.SIGCONT)
    with worker.stderr as message:
        assert worker.wait() == 0, message.read()
    assert (left_on(home), tmp_path.exists()) == ([], False)


@pytest.mark.usefixtures("keeper")
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_killed_demo_leaves_no_worker_or_queue(files: Path, home: Path, number: int) -> None:
    with long_demo(home, str(files)) as (process, worker):
        process.send_signal(number)
        process.wait()
        wait_until(lambda: not alive(worker), what="the worker's end")
    assert left_on(home) == []


@pytest.mark.usefixtures("keeper")
def test_a_worker_that_dies_is_reported_and_counts_as_a_failure(files: Path, home: Path) -> None:
    with long_demo(home, str(files), "--json") as (process, worker):
        os.kill(worker, signal.SIGKILL)
        out, err = process.communicate()
    assert process.returncode == 1, out + err
    answer = json.loads(out)
    assert answer["ok"] is False
    assert "the worker exited unexpectedly: killed by signal 9" in answer["problems"][0]
    assert left_on(home) == []
