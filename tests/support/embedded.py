"""Folders with an embedded server, and the processes that use them, for the tests that kill both."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil

from echomq.wire.embedded import server_supervisor
from echomq.wire.embedded.folder import locate
from support.raw import RawClient
from support.servers import wait_until

IDLE = "0.3"
DEFAULT_FSYNC = b"everysec" if sys.platform == "darwin" else b"always"

USER = """
import os, subprocess, sys
from echomq.wire.embedded.start_on_demand import EmbeddedSource

source = EmbeddedSource(sys.argv[1])
print(source.prepare().path, flush=True)
for line in sys.stdin:
    word = line.strip()
    if word == "fork-idle" or word == "fork-user":
        pid = os.fork()
        if pid == 0:
            if word == "fork-user":
                print(source.prepare().path, flush=True)
            os.close(1)
            os.read(os.open(sys.argv[2], os.O_RDONLY), 1)  # a fifo: lives until it is closed
            os._exit(0)
        if word == "fork-idle":
            print(pid, flush=True)
    elif word == "spawn":
        print(subprocess.Popen(["sleep", "60"], close_fds=False, stdout=subprocess.DEVNULL).pid, flush=True)
"""


class User:
    """A process that uses a folder's server until it is told to exit or is killed."""

    def __init__(self, home: Path, *args: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", USER, str(home), *args],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def read_line(self) -> str:
        """Read the next line that the process prints."""
        assert self.process.stdout is not None
        return self.process.stdout.readline().rstrip("\n")

    def send_line(self, word: str) -> None:
        """Send a command to the process."""
        assert self.process.stdin is not None
        self.process.stdin.write(word + "\n")
        self.process.stdin.flush()

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self.process.kill()
        self.leave()

    def leave(self) -> None:
        """Close the process's input, and wait for it to exit."""
        self.process.communicate()


def alive(pid: int) -> bool:
    """Whether the process runs; a zombie does not."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def pid_of(home: Path, name: str) -> int:
    """Wait for a pid file in the folder and return its pid."""
    path = str(home / name)
    wait_until(lambda: server_supervisor.read_pid(path), what=f"a pid in {path}")
    pid = server_supervisor.read_pid(path)
    assert pid is not None
    return pid


def server_pid(home: Path) -> int:
    """Return the pid that the server reports in INFO."""
    return int(info(home, "server")["process_id"])


def info(home: Path, section: str) -> dict[str, str]:
    """A section of the server's INFO."""
    lines = call(home, "INFO", section).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def call(home: Path, *words: str | bytes | int) -> Any:
    """Send one command to a folder's server."""
    with contextlib.closing(RawClient(locate(home).socket)) as client:
        return client.execute(*words)


def is_free(path: Path) -> bool:
    """Whether no process holds a lock on this file."""
    if not path.exists():
        return True
    with path.open("r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def is_gone(home: Path) -> bool:
    """Whether neither a supervisor nor a server of the folder is left."""
    return is_free(home / server_supervisor.START_LOCK) and is_free(home / server_supervisor.SERVER_LOCK)


def starts(home: Path) -> int:
    """Return how many times a server was started in the folder."""
    return (home / server_supervisor.SUPERVISOR_LOG).read_text().count(": started server")


def stop(home: Path) -> None:
    """End a folder's supervisor and server, whatever their state, by their pids."""
    for name, number in (
        (server_supervisor.SUPERVISOR_PID, signal.SIGTERM),
        (server_supervisor.SERVER_PID, signal.SIGKILL),
    ):
        pid = server_supervisor.read_pid(str(home / name))
        if pid is not None and not is_gone(home):
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGCONT)
                os.kill(pid, number)
            with contextlib.suppress(TimeoutError):
                wait_until(lambda: is_gone(home))
    wait_until(lambda: is_gone(home), what=f"the end of what ran in {home}")


def copy_folder(source: Path, target: Path) -> None:
    """Copy stored data without its permissions: the server refuses a folder that the group may write to."""
    shutil.copytree(source, target)
    for path in (target, *target.rglob("*")):
        path.chmod(0o700 if path.is_dir() else 0o600)


@contextlib.contextmanager
def folder(name: str = "ho me ü") -> Iterator[Path]:
    """Yield a folder path that is short enough for a socket. Afterwards, stop its server and remove it."""
    # On macOS, $TMPDIR is long and /tmp is a link. Tests compare this path with the server's resolved one.
    root = Path(tempfile.mkdtemp(prefix="emq-", dir="/tmp")).resolve()
    home = root / name
    try:
        yield home
    finally:
        stop(home)
        shutil.rmtree(root, ignore_errors=True)
