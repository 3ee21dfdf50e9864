"""Protects against a job's fork: the child must not continue as a worker, or inherit locked standard streams.

A forked child normally does its work and exits, as with `multiprocessing` and `subprocess`. If it returns or raises
from the job's function, or continues the event loop, it would be a second worker on the same sockets, signals and
epoll.
"""

from __future__ import annotations

import asyncio
import io
import os
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn
from weakref import WeakKeyDictionary

forks: int = 0
"""The number of forks since this module was imported. Code that runs jobs saves it, to detect a fork later."""

_loops: Final[WeakKeyDictionary[object, tuple[asyncio.AbstractEventLoop, int]]] = WeakKeyDictionary()
"""The event loop and thread id of each object that runs jobs."""


def guard(who: object) -> None:
    """Keep forked children from continuing the running event loop, for as long as `who` lives."""
    _loops[who] = asyncio.get_running_loop(), threading.get_ident()


def unguard(who: object) -> None:
    """Undo `guard`."""
    _loops.pop(who, None)


def end_if_forked(noted: int) -> None:
    """Exit if this process is a forked child, that is, if the `forks` counter differs from its saved value `noted`."""
    if forks != noted:
        end_copy()


def end_copy() -> NoReturn:
    """End a process that a job has forked, with exit code 1 and one line on stderr.

    Output buffers are not flushed, because their contents were copied from the worker.
    """
    message = (
        f"echomq: process {os.getpid()} was forked by a job and returned from the job's function; exiting that process"
    )
    with suppress(OSError):
        os.write(2, f"{message}\n".encode())
    os._exit(1)


def _after_fork_in_child() -> None:
    global forks
    forks += 1
    if _loops:
        _reset_standard_streams()
    for loop, thread in list(_loops.values()):
        if thread != threading.get_ident() or loop.is_closed():
            continue  # only an open loop in the thread that forked can run in the child
        # asyncio forgets the running loop in a child, and so reports an error when the task that forked ends its step.
        # The child is about to exit with a message of its own, so drop that report.
        loop.set_exception_handler(lambda _loop, _context: None)
        loop.call_soon(end_copy)
        ready: object = getattr(loop, "_ready", None)
        if isinstance(ready, deque):
            ready.rotate(1)  # run `end_copy` first, before the loop resumes other jobs or handles signals
        else:
            _replace_epoll(loop)
    _loops.clear()


def _reset_standard_streams() -> None:
    """In a forked child, give the buffers of stdout and stderr new locks, and drop the worker's unwritten output.

    If another thread was writing at the fork, nobody would release its lock. The child would then hang at its first
    write, or when `multiprocessing` flushes the streams at exit.

    This relies on CPython, where initialising a buffer again replaces its lock, and log handlers keep their stream.
    Remove it once every supported Python resets these locks itself: https://github.com/python/cpython/issues/84579.
    """
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        with suppress(Exception):  # the stream may be missing, detached or the app's own wrapper
            buffer: object = getattr(stream, "buffer", None)
            if type(buffer) is io.BufferedWriter and not buffer.closed:
                io.BufferedWriter.__init__(buffer, buffer.raw)


def _replace_epoll(loop: asyncio.AbstractEventLoop) -> None:
    """In a forked child, replace uvloop's epoll instance with a new one that reports no events.

    The child's loop polls once more before it exits. On the epoll instance that it shares with the worker, that would
    consume the worker's wake-up event, and no thread could wake the worker's loop again.
    """
    get_epoll_fd: Callable[[], int] | None = getattr(loop, "_get_backend_id", None)
    if not hasattr(select, "epoll") or get_epoll_fd is None:
        return
    epoll_fd = get_epoll_fd()
    with suppress(OSError), select.epoll() as own:
        for line in Path(f"/proc/self/fdinfo/{epoll_fd}").read_text().splitlines():
            if line.startswith("tfd:"):
                with suppress(OSError):  # the child has closed this socket
                    own.register(int(line.split()[1]), 0)  # libuv expects the descriptor to be registered
        os.dup2(own.fileno(), epoll_fd, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
