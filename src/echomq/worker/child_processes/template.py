"""Handles on the template of `--preload` and on its children. The template's own code is in `template_process.py`.

A request for a child carries a new *status socket*. On it the template sends the child's pid, and later its exit code.
The template reaps the child only when that socket is closed, so until then the pid cannot be reused.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from echomq.helpers.forks import on_fork

log: Final = logging.getLogger("echomq.worker")

MESSAGE_BYTES: Final = 32
REPORT_BYTES: Final = 4_096
_ANSWER_S: Final = 10.0
"""How long to wait for the template to fork or to exit."""
_POLL_S: Final = 0.05


class Template:
    """A handle on the template, which forks children on request. `pid` is given only in the template's parent."""

    def __init__(self, requests: socket.socket, pid: int | None = None) -> None:
        requests.set_inheritable(False)
        requests.settimeout(_ANSWER_S)
        self._requests, self._pid = requests, pid
        # The template exits when every copy of this socket is closed, so a job's fork must not keep one.
        on_fork(self, Template._forget)

    def dropped_connections(self) -> str:
        """Wait for the template's only report: the addresses of the connections that it has dropped, or ""."""
        with suppress(OSError):  # a template that is slow or has died is noticed at the first fork
            return os.fsdecode(self._requests.recv(REPORT_BYTES)).strip()
        return ""

    def fork(self, death_signal: signal.Signals, fds: Sequence[int]) -> ForkedProcess | None:
        """Return a new child that has copies of `fds`, or None if the template has ended. Raises `OSError`."""
        if self._requests.fileno() < 0:
            return None
        status, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        try:
            with theirs:
                sent = [theirs.fileno(), self._requests.fileno(), *fds]
                socket.send_fds(self._requests, [b"%d %d" % (death_signal, len(sent))], sent)
        except OSError as error:
            status.close()
            if not isinstance(error, ConnectionError):
                raise
            log.warning("the template of --preload has ended: from now on, each new process will import the app itself")
            self.close()
            return None
        return ForkedProcess(status, death_signal)

    def close(self) -> None:
        """Close this handle. In the template's parent, also end the template and any children that it still has."""
        if self._pid is not None:
            try:
                with suppress(ConnectionError):
                    self._requests.shutdown(socket.SHUT_WR)
                    while self._requests.recv(REPORT_BYTES):  # returns nothing when the template exits
                        pass
            except TimeoutError:
                os.kill(self._pid, signal.SIGKILL)
            with suppress(ChildProcessError):  # the app may have reaped it
                os.waitpid(self._pid, 0)
        self._forget()

    def _forget(self) -> None:
        self._pid = None
        self._requests.close()


class ForkedProcess:
    """A child of the template, with the methods of `ProcessTree`. Raises `OSError` if the template doesn't fork it."""

    def __init__(self, status: socket.socket, death_signal: signal.Signals) -> None:
        self._status, self._death_signal = status, death_signal
        self._reaping = threading.Lock()
        # The template signals the child when every copy of this socket is closed, so a job's fork must not keep one.
        on_fork(status, socket.socket.close)
        answer = b""
        status.settimeout(_ANSWER_S)
        with suppress(TimeoutError):
            answer = status.recv(MESSAGE_BYTES)
        if not answer:
            status.close()
            raise OSError("the template process for --preload did not fork a new process")
        status.settimeout(None)
        self.pid = int(answer)

    def kill(self) -> bool:
        """Kill the child and its descendants. Return False if the child had already exited."""
        with self._reaping:
            if is_running := self._status.fileno() >= 0:
                kill_group(self.pid)
        return is_running

    def wait(self) -> int:
        """Wait for the child to exit, and return its exit code. Call it only once."""
        code = self._status.recv(MESSAGE_BYTES)
        if not code:
            # The template has died, so the kernel has sent the child its death signal. A worker then still has its
            # grace period, and its exit code is lost.
            while _is_running(self.pid):
                time.sleep(_POLL_S)
            if self._death_signal == signal.SIGKILL:
                self.kill()
        with self._reaping:
            self._status.close()
        return int(code or -self._death_signal)


def kill_group(pid: int) -> None:
    """Kill a child of the template and its process group.

    Like any kill of a job process, this also ends its resource tracker, so its shared memory stays in `/dev/shm`.
    """
    for kill in (os.killpg, os.kill):  # the child may be in another group
        with suppress(ProcessLookupError, PermissionError):
            kill(pid, signal.SIGKILL)


def _is_running(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] != b"Z"
    except OSError:
        return False
