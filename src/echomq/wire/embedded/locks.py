"""The client side of the folder's locks: the shared users' lock, and the start lock that is passed to a supervisor.

An `flock` belongs to the open file, which a fork shares. So every file opened here is tracked and closed in a forked
child, which takes its own lock if it needs one. None survives an exec. All descriptors are above 2, in case the program
has closed its standard streams.
"""

from __future__ import annotations

import fcntl
import os
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from echomq.helpers.forks import notice_fork, on_fork
from echomq.protocol.errors import EmbeddedServerError
from echomq.wire.embedded.folder import Folder, unusable
from echomq.wire.embedded.server_supervisor import same_file


@dataclass(slots=True)
class _Hold:
    fd: int
    holders: set[object] = field(default_factory=set[object])


_guard = threading.RLock()  # protects the collections below; hold it only briefly, because a fork waits for it
_open: set[int] = set()
_opened_by: dict[int, int] = {}  # the thread that opened each lock file, set before locking
_holds: dict[Path, _Hold] = {}


def hold(folder: Folder, holder: object, *, deadline: float) -> None:
    """Hold the users' lock for `holder` until `drop`. Calling it again has no effect.

    All holders in a process share one lock. This waits while a stopping supervisor holds it exclusively.
    """
    notice_fork()
    pause = 0.001
    while True:
        with _guard:
            current = _holds.get(folder.home)
            if current is not None and same_file(current.fd, folder.users_lock):
                current.holders.add(holder)
                return
            taken = _try_lock(folder, folder.users_lock, fcntl.LOCK_SH)
            if taken is not None:
                if current is not None:  # the folder was replaced, so release the lock on the old file
                    close(current.fd)
                holders = current.holders if current is not None else set[object]()
                holders.add(holder)
                _holds[folder.home] = _Hold(taken, holders)
                return
        if time.monotonic() > deadline:
            raise EmbeddedServerError(
                f"embedded server: {folder.users_lock} is still locked, because the folder's previous server has not "
                f"stopped; see {folder.supervisor_log}"
            )
        time.sleep(pause)  # flock has no timeout
        pause = min(pause * 2, 0.02)


def drop(folder: Folder, holder: object) -> None:
    """Remove `holder`, and release the lock if it was the last one in this process."""
    notice_fork()
    with _guard:
        current = _holds.get(folder.home)
        if current is None:
            return
        current.holders.discard(holder)
        if not current.holders:
            del _holds[folder.home]
            close(current.fd)


def try_start_lock(folder: Folder) -> int | None:
    """Take the start lock and return its descriptor, or None if the lock is already held.

    The caller passes the descriptor to a supervisor and then closes it.
    """
    with _guard:
        return _try_lock(folder, folder.start_lock, fcntl.LOCK_EX)


def share_start_lock(folder: Folder) -> int | None:
    """Return a duplicate of this thread's descriptor of the start lock, or None if it has none or cannot lock it.

    This is for a signal handler or finalizer that interrupts a thread in the middle of starting the server. The handler
    cannot wait for the interrupted code to take the lock or pass it on. So both launch a supervisor with the same open
    lock file, and the second supervisor exits.
    """
    with _guard:
        for fd, thread in _opened_by.copy().items():
            if thread == threading.get_ident() and same_file(fd, folder.start_lock):
                try:
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    continue
                copy = _above_stdio(os.dup(fd))
                _open.add(copy)
                return copy
    return None


def close(fd: int) -> None:
    """Close our descriptor of a lock. A process that inherited it keeps the lock."""
    with _guard:
        _open.discard(fd)
        _opened_by.pop(fd, None)
        os.close(fd)


def tracked_pipe() -> tuple[int, int]:
    """Create a pipe whose write end is closed in forked children, so that they cannot delay its EOF."""
    with _guard:
        # Create both ends of the pipe before moving either to a descriptor above 2. Otherwise the second end could
        # reuse the standard stream's descriptor that moving the first end freed.
        reader, writer = map(_above_stdio, os.pipe())
        _open.add(writer)
        return reader, writer


@contextmanager
def passing_on(*fds: int) -> Generator[None]:
    """Keep `fds` open in a child process that is started within this block.

    This module's fork hook would otherwise close them under gevent, whose `Popen` runs fork hooks, unlike Python's.
    """
    with _guard:
        _open.difference_update(fds)
        try:
            yield
        finally:
            _open.update(fds)


def is_held(folder: Folder, path: Path, *, shared: bool) -> bool:
    """Return whether taking the lock, `shared` or exclusive, would block."""
    try:
        fd = open_above_stdio(str(path), os.O_RDWR)
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as error:
        raise unusable(folder.home, error) from None
    try:
        fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


def _try_lock(folder: Folder, path: Path, kind: int) -> int | None:
    try:
        fd = open_above_stdio(str(path), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC)
    except OSError as error:
        raise unusable(folder.home, error) from None
    _opened_by[fd] = threading.get_ident()
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        close(fd)
        return None
    except OSError as error:
        close(fd)
        raise unusable(folder.home, error) from None
    if not same_file(fd, path):  # the file was removed between opening and locking it
        close(fd)
        return None
    _open.add(fd)
    return fd


def _in_child(_: object) -> None:
    global _guard
    _guard = threading.RLock()
    for fd in _open:
        os.close(fd)  # this releases no lock: the parent still has the file open
    _open.clear()
    _opened_by.clear()
    _holds.clear()


def _before_fork() -> None:
    notice_fork()
    _guard.acquire()


def _in_parent() -> None:
    _guard.release()


os.register_at_fork(before=_before_fork, after_in_parent=_in_parent)
on_fork(_Hold, _in_child)


def _above_stdio(fd: int) -> int:
    """Return `fd`, first moving it to a descriptor above 2 if it is that of stdin, stdout or stderr.

    If the program has closed a standard stream, a newly opened file gets that stream's descriptor. A subprocess would
    then replace the file with its own stream.
    """
    if fd > 2:
        return fd
    try:
        return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 3)
    finally:
        os.close(fd)


def open_above_stdio(path: str, flags: int) -> int:
    return _above_stdio(os.open(path, flags, 0o600))
