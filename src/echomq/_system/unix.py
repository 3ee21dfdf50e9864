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
"""Whether the system has Unix sockets, which the embedded server requires."""
SOCKET_PATH_BYTES: Final = 107 if sys.platform == "linux" else 103
REUSES_ADDRESS: Final[bool] = True
"""Whether a server should set `SO_REUSEADDR`, to get its port back at once after a restart."""
LINGER_FORMAT: Final[str] = "ii"
"""The `struct` format of the socket option `SO_LINGER`."""
CAN_EXEC: Final[bool] = True
"""Whether a process can replace itself with another program (`exec`) and keep its pid."""
CAN_PRELOAD: Final[bool] = sys.platform == "linux"
"""Whether children can be forks of a process that has imported the app. On macOS, system libraries crash in forks."""

_PR_SET_PDEATHSIG: Final = 1


def use_utf8() -> None:
    """Make the standard streams write UTF-8, unless the user has chosen an encoding.

    This does nothing on Unix, where the locale is the user's choice.
    """


def is_containers_command() -> bool:
    """Return whether this process belongs to the main command of a container that has no terminal.

    runc makes that command process 1 and the leader of a session, which tini (`--init`) and shells pass on to their
    children. `docker exec`, logins and a host's services get sessions of their own.
    """
    if sys.platform == "linux" and os.getsid(0) == 1:
        try:
            os.close(os.open("/dev/tty", os.O_RDONLY))  # `nohup` redirects the standard streams, but keeps the terminal
        except OSError:
            return True
    return False


def is_broken_pipe(error: Exception) -> bool:
    """Return whether printing has failed because the reader of a pipe has closed it."""
    return isinstance(error, BrokenPipeError)


# Signals

STOP_SIGNALS: Final[tuple[signal.Signals, ...]] = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
HANGUP: Final[signal.Signals | None] = signal.SIGHUP
ALARM: Final[signal.Signals | None] = signal.SIGALRM
KILL: Final[signal.Signals] = signal.SIGKILL
INTERRUPT: Final[signal.Signals | None] = signal.SIGURG
"""The signal that interrupts a job with `cleanup`. Few programs use it, and a process without a handler ignores it."""
OTHER_SIGNALS: Final[tuple[signal.Signals, ...]] = (signal.SIGCHLD, signal.SIGPIPE)
"""The signals, other than the stop signals, whose handlers matter to a process that runs jobs."""
TIMERS: Final[tuple[int, ...]] = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
SIGNAL_POLL_S: Final[float] = 1.0
"""How often, in seconds, the main thread interrupts a wait in order to run signal handlers.

A signal does not end the wait if it was delivered to another thread, or arrived just before the wait began.
"""


def add_signal_handler(loop: AbstractEventLoop, number: signal.Signals, call: Callable[[signal.Signals], None]) -> None:
    """Make the loop run `call(number)` whenever the signal `number` arrives."""
    loop.add_signal_handler(number, call, number)


def replace_signal_handler(number: signal.Signals, handler: Callable[..., object]) -> None:
    """Replace the signal handler that `add_signal_handler` installed, without changing the event loop's setup."""
    signal.signal(number, handler)
    signal.siginterrupt(number, False)


def wake(fd: int, byte: bytes) -> None:
    """Wake an event loop by writing to its signal wakeup descriptor (`signal.set_wakeup_fd`). Raises `OSError`."""
    os.write(fd, byte)


def result_of(future: Future[_T]) -> _T:
    """Wait for a future in a way that Ctrl-C interrupts."""
    return future.result()


def at_fork(**hooks: Callable[[], object]) -> None:
    """Register functions as `os.register_at_fork` does."""
    os.register_at_fork(**hooks)


# Child processes


def start_python(
    command: Sequence[str], env: dict[str, str], folder: Path | None, sockets: Sequence[int]
) -> subprocess.Popen[bytes]:
    """Start a child Python process with no stdin, in its own process group so that Ctrl-C does not reach it.

    The child can open `sockets` with `inherited_socket`.
    """
    return subprocess.Popen(command, env=env, cwd=folder, stdin=subprocess.DEVNULL, pass_fds=sockets, process_group=0)


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets that deliver each write immediately."""
    return socket.socketpair()


def inherited_socket(fd: int) -> socket.socket:
    """Return the socket that had the descriptor `fd` in the parent. Subprocesses do not inherit it."""
    os.set_inheritable(fd, False)
    return socket.socket(fileno=fd)


def signal_at_parents_end(number: int) -> None:
    """Ask to be sent this signal when the thread that started this process exits. Only Linux supports this."""
    if (prctl := _prctl()) is not None:
        prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


@cache
def _prctl() -> Any:
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        return ctypes.CDLL(None).prctl
    return None


class ProcessTree:
    """A child process from `start_python` and all its descendants.

    The child must have asked to be sent `KILL` when its parent exits (see `signal_at_parents_end`), so that it need not
    be running Python code to die with this process. The constructor raises `OSError` if it cannot arrange for the child
    to die with this process.
    """

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._reaping = threading.Lock()
        self._watcher: subprocess.Popen[bytes] | None = None
        if _prctl() is None:
            # Start a shell in the child's process group. When we exit, its stdin closes and it kills the group.
            command = ["/bin/sh", "-c", "read _; kill -KILL 0"]
            self._watcher = subprocess.Popen(command, stdin=subprocess.PIPE, process_group=process.pid)

    def kill(self) -> bool:
        """Kill the child and its descendants. Return False if the child had already exited."""
        with self._reaping:
            if is_running := self._process.returncode is None:
                self._kill_unreaped()
        return is_running

    def wait(self) -> int:
        """Wait for the child to exit, kill its remaining descendants, and return its exit code."""
        process = self._process
        with suppress(ChildProcessError):  # the child may have been reaped by other code
            # On macOS, `waitid` also returns when the child is merely stopped, so repeat it until the child exits.
            flags, alive = os.WEXITED | os.WNOWAIT, (os.CLD_STOPPED, os.CLD_TRAPPED, os.CLD_CONTINUED)
            while (status := os.waitid(os.P_PID, process.pid, flags)) and status.si_code in alive:
                time.sleep(0.1)
            with self._reaping:
                self._kill_unreaped()
                process.wait()
        if self._watcher is not None:
            self._watcher.kill()
            self._watcher.communicate()
        return process.wait()

    def _kill_unreaped(self) -> None:
        """Kill the child and its process group. This is safe until the child is reaped, as its pid cannot be reused."""
        for kill in (os.killpg, os.kill):  # the child may have moved to another group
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
        # Use `os.open`, because `open` would make twice as many system calls.
        statm = os.open("/proc/self/statm", os.O_RDONLY)
        try:
            return int(os.read(statm, 256).split()[1]) * os.sysconf("SC_PAGE_SIZE")
        finally:
            os.close(statm)
    except OSError, ValueError, IndexError:
        with suppress(Exception):  # psutil is installed only on macOS
            import psutil

            return psutil.Process().memory_info().rss
        import resource  # imported lazily: a project may have a module of that name

        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def raise_oom_score() -> None:
    """Ask Linux to kill this process rather than another when memory runs out."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
