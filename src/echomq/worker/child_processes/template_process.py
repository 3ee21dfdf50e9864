"""The template of `--preload`: a copy of the process that imported the app, which only forks and reaps children.

It is forked before a worker's loop, threads or connections exist, and never runs a job. It exits when its parent asks,
or when that process and all the children are gone. So it outlives a killed supervisor, whose workers are still
finishing their jobs. The other side is `template.py`.
"""

from __future__ import annotations

import ctypes
import logging
import os
import select
import signal
import socket
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from echomq._system import system
from echomq.helpers.loaded_modules import loaded
from echomq.worker.child_processes.inherited_connections import InheritedConnections
from echomq.worker.child_processes.template import MESSAGE_BYTES, REPORT_BYTES, Template, kill_group

log: Final = logging.getLogger("echomq.worker")

_MAX_FDS: Final = 8

ForkedMain = Callable[[Template, list[int]], int]
"""A child's main function. It takes the template's handle and the passed descriptors, and returns an exit code."""


def fork_template(main: ForkedMain) -> Template:
    """Fork the template, each of whose children runs `main`. Raises `OSError` if no process can be started."""
    requests, inbox = socket.socketpair(type=socket.SOCK_SEQPACKET)
    # The template keeps all signals blocked. A service manager may signal every process, and neither that nor a handler
    # of the app may end the template while its children run.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        if not (pid := os.fork()):
            try:
                requests.close()
                _TemplateLoop(inbox, main, mask).serve()
            except Exception:
                log.exception("the template process for --preload failed")
            finally:
                os._exit(0)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        inbox.close()
    log.info("preloaded the app; new processes will be forked from the template, process %d", pid)
    return Template(requests, pid)


@dataclass(slots=True)
class _Child:
    status: socket.socket
    """Closed once the process that requested the child has closed its end."""
    death_signal: int
    has_exited: bool = False

    def report(self, number: int) -> None:
        with suppress(OSError):  # the requesting process is gone
            self.status.send(b"%d" % number)


def _renew_datadog_exporter() -> None:
    """Work around a deadlock of ddtrace 4.16 in the forks of a fork.

    After a fork, ddtrace renews its exporter only at the first span. If a process forks again before that, as the
    template does, its later children hang at their own first span. So start a span here. It is never finished, and so
    never sent.

    Remove this once the versions of ddtrace in use can trace in every child of a fork that has made no span.
    """
    if (datadog := loaded("ddtrace.trace", "tracer")) is not None:
        datadog.tracer.start_span("echomq.preload")


class _TemplateLoop:
    def __init__(self, inbox: socket.socket, main: ForkedMain, mask: Iterable[int]) -> None:
        self._inbox, self._main, self._mask = inbox, main, mask
        self._pid = os.getpid()
        self._children: dict[int, _Child] = {}
        os.setpgid(0, 0)
        self._connections = InheritedConnections()
        with Path(os.devnull).open("rb") as devnull:
            os.dup2(devnull.fileno(), 0)
        # EchoMQ has closed its own connections at the fork, so these are the app's.
        report = os.fsencode(", ".join(sorted(set(self._connections.drop()))))
        with suppress(ConnectionError):  # the parent is gone
            inbox.send(report[: REPORT_BYTES - 1] + b"\n")
        _renew_datadog_exporter()
        self._exits, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        signal.set_wakeup_fd(self._wakeup.fileno(), warn_on_full_buffer=False)
        self._app_handler = signal.signal(signal.SIGCHLD, _wake_only)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])

    def serve(self) -> None:
        """Fork a child for each request. When no more can come, kill the children that are left."""
        while True:
            ready = self._wait()
            if self._exits.fileno() in ready:
                self._exits.recv(4_096)
            for pid, child in tuple(self._children.items()):
                self._check(pid, child, is_abandoned=child.status.fileno() in ready)
            if self._inbox.fileno() in ready:
                try:
                    request, fds, _, _ = socket.recv_fds(self._inbox, MESSAGE_BYTES, _MAX_FDS)
                except ConnectionResetError:  # the other end was closed with the report unread
                    break
                if not request:
                    break
                self._answer(request, fds)
        for pid in self._children:
            kill_group(pid)
            os.waitpid(pid, 0)

    def _sockets(self) -> list[socket.socket]:
        statuses = (child.status for child in self._children.values() if child.status.fileno() >= 0)
        return [self._inbox, self._exits, *statuses]

    def _wait(self) -> set[int]:
        """Wait for a request, a child's exit or a closed status socket. Return the descriptors that are ready."""
        poll = select.poll()
        for end in self._sockets():
            poll.register(end, select.POLLIN)
        return {fd for fd, _ in poll.poll()}

    def _check(self, pid: int, child: _Child, *, is_abandoned: bool) -> None:
        """Signal a child whose requester is gone, report a child's exit, and reap the child once both have happened."""
        if is_abandoned:
            child.status.close()
            with suppress(PermissionError):
                os.kill(pid, child.death_signal)
        if not child.has_exited and (end := os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
            child.has_exited = True
            if child.death_signal == signal.SIGKILL:
                kill_group(pid)  # a job process's subprocesses end with it, unlike a worker's
            child.report(end.si_status if end.si_code == os.CLD_EXITED else -end.si_status)
        if child.has_exited and child.status.fileno() < 0:
            os.waitpid(pid, 0)
            del self._children[pid]

    def _answer(self, request: bytes, fds: list[int]) -> None:
        death_signal, count = map(int, request.split())
        try:
            if len(fds) < count:
                raise OSError("too many open files")
            if not (pid := os.fork()):
                _exit_after(lambda: self._run_child(death_signal, *fds))
            child = self._children[pid] = _Child(socket.socket(fileno=fds.pop(0)), death_signal)
            child.report(pid)
        except OSError as error:
            log.error("the template process for --preload could not fork: %s", error)
        for fd in fds:
            os.close(fd)

    def _run_child(self, death_signal: int, status: int, requests: int, *fds: int) -> int:
        """Undo the template's own setup in a new child, and run the child's main function."""
        os.setpgid(0, 0)
        system.signal_at_parents_end(death_signal)
        if os.getppid() != self._pid:
            os._exit(1)  # the template has already died
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, self._app_handler or signal.SIG_DFL)
        for end in (*self._sockets(), self._wakeup):
            end.close()
        os.close(status)
        self._connections.drop()  # a library's thread in the template may have connected again
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)
        if (numpy_random := loaded("numpy.random", "seed")) is not None:
            numpy_random.seed()  # after a fork, Python reseeds only the generator of `random`
        return self._main(Template(socket.socket(fileno=requests)), list(fds))


def _wake_only(*_: object) -> None:
    """Do nothing. A signal reaches the wakeup descriptor only if it has a handler."""


def _exit_after(main: Callable[[], int]) -> NoReturn:
    """Call `main`, and then exit as a Python program does: wait for threads, run `atexit` functions, flush output.

    `sys.exit` would unwind the stack that this process inherited, and so run the `except` and `finally` blocks of the
    program that started the worker. That program might even continue, as after Django's `call_command`.
    """
    code = 1
    try:
        code = main()
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException as error:  # noqa: BLE001  (reported as the interpreter would)
        sys.excepthook(type(error), error, error.__traceback__)
    ctypes.pythonapi.Py_Exit(code)
    raise AssertionError("Py_Exit does not return")
