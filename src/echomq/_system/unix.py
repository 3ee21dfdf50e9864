"""Signals, child processes and memory on Linux and macOS. `windows.py` has the same names."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from concurrent.futures import Future

_T = TypeVar("_T")

NAME: Final[str] = sys.platform
HAS_UNIX_SOCKETS: Final[bool] = True
"""The embedded server needs them too."""
SOCKET_PATH_BYTES: Final = 107 if sys.platform == "linux" else 103
REUSES_ADDRESS: Final[bool] = True
"""Whether a server should set `SO_REUSEADDR`, to get its port back at once after a restart."""
CAN_EXEC: Final[bool] = True
"""Whether a process can become another program and keep its id."""

_PR_SET_PDEATHSIG: Final = 1


def use_utf8() -> None:
    """Make the standard streams write UTF-8, unless the user has chosen an encoding. Here the locale is that choice."""


def is_broken_pipe(error: Exception) -> bool:
    """Return whether printing has failed because the reader of a pipe has closed it."""
    return isinstance(error, BrokenPipeError)


# Signals

STOP_SIGNALS: Final[tuple[signal.Signals, ...]] = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
HANGUP: Final[signal.Signals | None] = signal.SIGHUP
ALARM: Final[signal.Signals | None] = signal.SIGALRM
KILL: Final[signal.Signals] = signal.SIGKILL
OTHER_SIGNALS: Final[tuple[signal.Signals, ...]] = (signal.SIGCHLD, signal.SIGPIPE)
"""Besides the stop signals, those whose handlers matter to a process that runs jobs."""
TIMERS: Final[tuple[int, ...]] = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
SIGNAL_POLL_S: Final[float] = 1.0
"""How often a waiting main thread wakes, for a signal that went to another thread or came just before it slept."""


def add_signal_handler(loop: AbstractEventLoop, number: signal.Signals, call: Callable[[signal.Signals], None]) -> None:
    """Have the loop run `call(number)` at each such signal."""
    loop.add_signal_handler(number, call, number)


def replace_signal_handler(number: signal.Signals, handler: Callable[..., object]) -> None:
    """Replace the function that `add_signal_handler` has given to `signal.signal`, and change nothing else."""
    signal.signal(number, handler)
    signal.siginterrupt(number, False)


def wake(fd: int, byte: bytes) -> None:
    """Write to a descriptor that was given to `signal.set_wakeup_fd`. Raises `OSError`."""
    os.write(fd, byte)


def result_of(future: Future[_T]) -> _T:
    """Wait for a future in a way that Ctrl-C interrupts."""
    return future.result()


def at_fork(**hooks: Callable[[], object]) -> None:
    """Register functions as `os.register_at_fork` does."""
    os.register_at_fork(**hooks)


# Child processes


def start_python(arguments: Sequence[str], folder: Path | None, sockets: Sequence[int]) -> subprocess.Popen[bytes]:
    """Start this Python without input, out of reach of Ctrl-C. It can take `sockets` with `inherited_socket`."""
    command = [sys.executable, *arguments]
    return subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, pass_fds=sockets, process_group=0)


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets that pass on each write at once."""
    return socket.socketpair()


def inherited_socket(fd: int) -> socket.socket:
    """Return the socket that had this number in the parent. Subprocesses do not get it."""
    os.set_inheritable(fd, False)
    return socket.socket(fileno=fd)


def signal_at_parents_end(number: int) -> None:
    """Ask for this signal when the thread that has started this process ends. Only Linux can do that."""
    if (prctl := _prctl()) is not None:
        prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


@cache
def _prctl() -> Any:
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        return ctypes.CDLL(None).prctl
    return None


class ProcessTree:
    """A child from `start_python`, which has asked for `KILL` at its parent's end, and all that it starts.

    The child ends with this process even if it runs no Python code. Raises `OSError` if that cannot be arranged.
    """

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._reaping = threading.Lock()
        self._watcher: subprocess.Popen[bytes] | None = None
        if _prctl() is None:
            # A shell in the child's group, whose input ends when we do.
            command = ["/bin/sh", "-c", "read _; kill -KILL 0"]
            self._watcher = subprocess.Popen(command, stdin=subprocess.PIPE, process_group=process.pid)

    def kill(self) -> bool:
        """Kill them all. Return False if the child had ended already."""
        with self._reaping:
            if is_running := self._process.returncode is None:
                self._kill_unreaped()
        return is_running

    def wait(self) -> int:
        """Wait for the child to end, kill what it has left, and return its exit code."""
        process = self._process
        if hasattr(os, "waitid"):
            with suppress(ChildProcessError):  # already reaped elsewhere
                # macOS also reports a child that is only stopped.
                flags, alive = os.WEXITED | os.WNOWAIT, (os.CLD_STOPPED, os.CLD_TRAPPED, os.CLD_CONTINUED)
                while (status := os.waitid(os.P_PID, process.pid, flags)) and status.si_code in alive:
                    time.sleep(0.1)
                with self._reaping:
                    self._kill_unreaped()
                    process.wait()
        else:
            process.wait()
            # An id is not reused while a group has it. So if some process has this one, nothing was left.
            if not process_exists(process.pid):
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)
        if self._watcher is not None:
            self._watcher.kill()
            self._watcher.communicate()
        return process.wait()

    def _kill_unreaped(self) -> None:
        """Until the child is reaped, its id cannot be reused, so this is still its group."""
        for kill in (os.killpg, os.kill):  # it may have moved to another group
            with suppress(ProcessLookupError, PermissionError):
                kill(self._process.pid, signal.SIGKILL)


def process_exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except (OSError, OverflowError) as error:
        return isinstance(error, PermissionError)
    return True


# Memory


def rss_bytes() -> int:
    """Return this process's resident memory, or its peak if the system does not report the current size."""
    try:
        statm = os.open("/proc/self/statm", os.O_RDONLY)  # a file object would double the system calls
        try:
            return int(os.read(statm, 256).split()[1]) * os.sysconf("SC_PAGE_SIZE")
        finally:
            os.close(statm)
    except (OSError, ValueError, IndexError):
        with suppress(Exception):  # psutil is installed only on macOS
            import psutil

            return psutil.Process().memory_info().rss
        import resource  # late, as a project may have a module of that name

        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def raise_oom_score() -> None:
    """Ask Linux to kill this process rather than another when memory runs out."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
