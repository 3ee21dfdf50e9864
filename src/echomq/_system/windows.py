"""Signals, child processes and memory on Windows. `unix.py` defines the same names and documents them."""

from __future__ import annotations

import ctypes
import errno
import io
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from concurrent.futures import Future

assert sys.platform == "win32"

_T = TypeVar("_T")

NAME: Final[str] = sys.platform
HAS_UNIX_SOCKETS: Final[bool] = False
REUSES_ADDRESS: Final[bool] = False
"""On Windows, `SO_REUSEADDR` would let a second server bind a port that is in use."""
LINGER_FORMAT: Final[str] = "HH"
CAN_EXEC: Final[bool] = False
CAN_PRELOAD: Final[bool] = False

_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateJobObjectW.restype = ctypes.c_void_p


def use_utf8() -> None:
    """Switch the standard streams to UTF-8. For a pipe or a file, Python would use a code page such as cp1252."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not os.environ.get("PYTHONIOENCODING"):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def is_containers_command() -> bool:
    """Return False. Only the embedded server asks, which doesn't run on Windows."""
    return False


def is_broken_pipe(error: Exception) -> bool:
    """On Windows, the C library reports a broken pipe as an invalid argument (`EINVAL`)."""
    return isinstance(error, OSError) and error.errno in (errno.EPIPE, errno.EINVAL) and error.filename is None


# Signals

STOP_SIGNALS: Final[tuple[signal.Signals, ...]] = (signal.SIGTERM, signal.SIGINT, signal.SIGBREAK)
HANGUP: Final[signal.Signals | None] = None
ALARM: Final[signal.Signals | None] = None
KILL: Final[signal.Signals] = signal.SIGTERM
INTERRUPT: Final[signal.Signals | None] = None
OTHER_SIGNALS: Final[tuple[signal.Signals, ...]] = ()
TIMERS: Final[tuple[int, ...]] = ()
SIGNAL_POLL_S: Final[float] = 0.05
"""How often a waiting main thread wakes to handle signals.

The interval is short, because on Windows signals do not interrupt a wait, and two signals during one wait are merged.
"""


def add_signal_handler(loop: AbstractEventLoop, number: signal.Signals, call: Callable[[signal.Signals], None]) -> None:
    def handler(received: int, _: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(call, signal.Signals(received))

    signal.signal(number, handler)


def replace_signal_handler(number: signal.Signals, handler: Callable[..., object]) -> None:
    signal.signal(number, handler)


def wake(fd: int, byte: bytes) -> None:
    if fd >= 0:  # a selector loop sets no wakeup descriptor
        with _borrowed(fd) as sock:
            sock.send(byte)


def result_of(future: Future[_T]) -> _T:
    while not future.done():
        with suppress(TimeoutError):
            future.exception(SIGNAL_POLL_S)
    return future.result()


def at_fork(**_: Callable[[], object]) -> None:
    """Do nothing, because Windows has no `fork`."""


@contextmanager
def _borrowed(fd: int) -> Generator[socket.socket]:
    sock = socket.socket(fileno=fd)
    try:
        yield sock
    finally:
        sock.detach()


# Child processes


def start_python(
    command: Sequence[str], env: dict[str, str], folder: Path | None, sockets: Sequence[int]
) -> subprocess.Popen[bytes]:
    """Start a child Python process, and pass `sockets` to it.

    Each socket is duplicated for the child with `socket.share`, and the resulting data is written to the child's stdin.
    """
    # A virtual environment's python.exe is only a launcher, and the real interpreter gets another pid. So start the
    # real interpreter directly, as `multiprocessing` does.
    python, *arguments = command
    real: str = getattr(sys, "_base_executable", python)
    process = subprocess.Popen(
        [real, *arguments],
        cwd=folder,
        env=env if real == python else env | {"__PYVENV_LAUNCHER__": python},
        stdin=subprocess.PIPE,
        creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,
    )
    assert process.stdin is not None
    try:
        with process.stdin:
            process.stdin.write(pickle.dumps({fd: _share(fd, process.pid) for fd in sockets}))
    except BaseException:
        process.kill()
        process.wait()
        raise
    return process


def _share(fd: int, pid: int) -> bytes:
    with _borrowed(fd) as sock:
        return sock.share(pid)


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """On Windows the pair uses TCP, so disable Nagle's algorithm, which delays consecutive small writes."""
    pair = socket.socketpair()
    for sock in pair:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return pair


def inherited_socket(fd: int) -> socket.socket:
    sock = socket.fromshare(_shared()[fd])
    sock.set_inheritable(False)
    return sock


@cache
def _shared() -> dict[int, bytes]:
    shared: dict[int, bytes] = pickle.loads(sys.stdin.buffer.read())  # noqa: S301  (from the parent)
    return shared


def signal_at_parents_end(_: int) -> None:
    """Do nothing, because Windows has no such signal. `ProcessTree` kills the child instead."""


class _Limits(ctypes.Structure):
    """`JOBOBJECT_EXTENDED_LIMIT_INFORMATION`, of which we set only the flags."""

    _fields_ = (
        ("times", ctypes.c_int64 * 2),
        ("flags", ctypes.c_uint32),
        ("sizes", ctypes.c_size_t * 4),
        ("classes", ctypes.c_uint32 * 2),
        ("io", ctypes.c_uint64 * 6),
        ("memory", ctypes.c_size_t * 4),
    )


_EXTENDED_LIMITS: Final = 9
_BREAKAWAY_OK: Final = 0x800
_KILL_ON_CLOSE: Final = 0x2000


class ProcessTree:
    """A Windows job object, whose processes are killed when its handle is closed, which happens when we exit."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._closing = threading.Lock()
        self._handle = handle = ctypes.c_void_p(_kernel.CreateJobObjectW(None, None))
        limits = _Limits(flags=_KILL_ON_CLOSE | _BREAKAWAY_OK)
        if not (
            handle.value
            and _kernel.SetInformationJobObject(handle, _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits))
            and _kernel.AssignProcessToJobObject(handle, ctypes.c_void_p(vars(process)["_handle"]))
        ):
            error = ctypes.WinError(ctypes.get_last_error())
            _kernel.CloseHandle(handle)
            raise error

    def kill(self) -> bool:
        is_running = self._process.returncode is None
        with self._closing:
            if self._handle.value:
                # Terminate the job object explicitly. Just closing its handle would give the child the exit code 0.
                _kernel.TerminateJobObject(self._handle, 1)
                _kernel.CloseHandle(self._handle)
                self._handle.value = None
        return is_running

    def wait(self) -> int:
        code = self._process.wait()
        self.kill()
        return code


def process_exists(pid: int) -> bool:
    import psutil  # on Windows, `os.kill(pid, 0)` would send Ctrl-C instead of checking the pid

    with suppress(OverflowError):
        return psutil.pid_exists(pid)
    return False


# Memory


def rss_bytes() -> int:
    import psutil

    return psutil.Process().memory_info().rss


def raise_oom_score() -> None:
    """Do nothing. When memory runs out on Windows, the allocation fails and no process is killed."""
