"""`EmbeddedSource`: starts the embedded server when a connector needs it, and keeps it running while in use."""

from __future__ import annotations

import logging
import os
import select
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from echomq._system import system
from echomq.protocol.errors import EmbeddedServerError
from echomq.wire.embedded import error_messages, locks, probe, server_supervisor
from echomq.wire.embedded.folder import Folder, find_home, locate, open_folder, unusable
from echomq.wire.embedded.server_program import find_binary
from echomq.wire.embedded.server_supervisor import Failure
from echomq.wire.handshake import NotReadyError
from echomq.wire.module_file import find_module
from echomq.wire.url import Target

START_S = 60.0
"""Seconds a starting server may go without responding. Loading its data may take any time."""
IDLE_VARIABLE = "ECHOMQ_IDLE_SECONDS"
"""How many seconds the embedded server keeps running once no process uses it. Default: 10."""
_TRIES = 3
_PROGRESS_S = 2.0

logger = logging.getLogger("echomq")


class EmbeddedSource:
    """The server in a folder, shared by all processes that use that folder.

    `durable` says whether a server that this source starts syncs every write, instead of once a second. Only True also
    changes a running server, since its other users may rely on the sync. `start_s` is how long a starting server may be
    silent. Thread-safe; a forked child takes its own lock on the server.
    """

    def __init__(
        self, home: str | os.PathLike[str] | None = None, *, durable: bool | None = None, start_s: float = START_S
    ) -> None:
        self.home = find_home(home)
        self.durable = durable
        self._start_s = start_s
        self._holder = object()

    def __repr__(self) -> str:
        return f"EmbeddedSource({str(self.home)!r}, durable={self.durable})"

    @property
    def is_missing(self) -> bool:
        """Whether `prepare` would have to create the folder."""
        return not os.path.lexists(self.home)

    def prepare(self) -> Target:
        """Start the server if needed and return its address. Holds the users' lock until `release`."""
        folder = open_folder(self.home)
        locks.hold(folder, self._holder, deadline=time.monotonic() + self._start_s)
        _ensure_running(folder, durable=self.durable, start_s=self._start_s)
        log_offset = server_supervisor.file_size(str(folder.server_log))
        return Target(path=folder.socket, internal_why_closed=partial(error_messages.why_closed, folder, log_offset))

    def release(self) -> None:
        """Stop using the server. It shuts down by itself once it has no users."""
        locks.drop(locate(self.home), self._holder)


def syncs(durable: bool | None) -> bool:
    """Return whether a new server has each write on disk before it confirms it.

    On macOS that isn't the default, because the server syncs there with F_FULLFSYNC, which takes tens of milliseconds.
    """
    return system.NAME != "darwin" if durable is None else durable


def idle_s() -> float:
    """Return how long an unused server keeps running: `$ECHOMQ_IDLE_SECONDS`, or ten seconds."""
    text = os.environ.get(IDLE_VARIABLE, "")
    if not text:
        return server_supervisor.IDLE_S
    try:
        seconds = float(text)
    except ValueError:
        seconds = -1.0
    if not 0 < seconds < 1e9:
        raise EmbeddedServerError(f"{IDLE_VARIABLE} must be a number of seconds above 0, not {text!r}")
    return seconds


def _ensure_running(folder: Folder, *, durable: bool | None, start_s: float) -> None:
    """Wait until the server responds. The caller must hold the users' lock, which keeps it running.

    The process that gets the start lock passes it to a new supervisor. All others just wait for the socket. They
    wait for as long as the server is loading, since a server that loses its users is stopped and must load again.
    """
    start = _Startup(folder, durable=syncs(durable))
    pause = 0.001
    logged_at = responded_at = time.monotonic()
    try:
        start.launch(locks.share_start_lock(folder))
        while (found := start.poll()) is not probe.ServerAnswer.UP:
            now = time.monotonic()
            if found is probe.ServerAnswer.LOADING:
                responded_at = now
                if now - logged_at > _PROGRESS_S:
                    logged_at = now
                    logger.info("embedded server: %s", error_messages.progress(folder))
            elif (
                found is probe.ServerAnswer.ABSENT
                and not start.ours
                and server_supervisor.is_disk_full(str(folder.home))
            ):
                # Don't wait for a turn at the start lock, which many other processes may be taking in vain.
                raise NotReadyError(f"embedded server: {error_messages.disk_problem(folder)}")
            elif now - responded_at > start_s:
                raise EmbeddedServerError(error_messages.start_timed_out(folder, found, ours=start.ours))
            start.wait(pause)
            pause = min(pause * 1.5, 0.02)
    except OSError as error:
        raise unusable(folder.home, error) from None
    finally:
        start.close()
    if durable:
        _make_durable(folder)


class _Startup:
    """One process's attempt to get the server running, which may take several supervisors."""

    def __init__(self, folder: Folder, *, durable: bool) -> None:
        self._folder = folder
        self._durable = durable
        self._report: _SupervisorReport | None = None
        self._failures = 0
        self._module = find_module()
        if self._module is None:
            logger.debug(
                "embedded server: the native module was not built for this installation; the server will run without it"
            )

    @property
    def ours(self) -> bool:
        """Whether we started the current supervisor."""
        return self._report is not None

    def launch(self, start_fd: int | None) -> None:
        """Start a supervisor, if we got the start lock."""
        if start_fd is not None:
            self._report = _launch(self._folder, start_fd, durable=self._durable, module=self._module)

    def poll(self) -> probe.ServerAnswer:
        """Start a supervisor if there is none, and check whether the server responds."""
        if self._report is None:
            self.launch(locks.try_start_lock(self._folder))
        if self._report is not None and not self._report.started:
            return probe.ServerAnswer.ABSENT  # any reply now would be from an old server that is stopping
        return probe.ping(self._folder.socket)

    def wait(self, pause_s: float) -> None:
        """Wait briefly. Raise if our supervisor has exited and another would fail the same way."""
        report = self._report
        if report is None:
            time.sleep(pause_s)  # we did not start a supervisor, so there is no report to wait for
        elif report.ended_within(pause_s):
            self._failures += 1
            failure = report.failure()
            if failure.is_disk_full:  # an outage, which calls and workers wait out
                raise NotReadyError(error_messages.not_started(self._folder, report.binary, failure))
            if self._module is not None and (error_messages.blames_module(failure) or self._failures >= _TRIES):
                logger.warning(
                    "embedded server: %s", error_messages.without_module(report.binary, self._module, failure)
                )
                self._module = None
                self._failures = 0
            elif failure.is_fatal or self._failures >= _TRIES:
                raise EmbeddedServerError(error_messages.not_started(self._folder, report.binary, failure))
            self.close()

    def close(self) -> None:
        """Stop watching the supervisor."""
        if self._report is not None:
            self._report.close()
            self._report = None


class _SupervisorReport:
    """Reads a supervisor's startup report from a pipe that closes when the supervisor exits."""

    def __init__(self, fd: int, binary: str, log: Path, log_offset: int) -> None:
        self.binary = binary
        self._fd = fd
        self._log = log
        self._log_offset = log_offset
        self._bytes = b""

    def ended_within(self, timeout_s: float) -> bool:
        """Read for up to `timeout_s`, and return True if the supervisor has exited."""
        poller = select.poll()
        poller.register(self._fd, select.POLLIN)
        if not poller.poll(timeout_s * 1000):
            return False
        piece = os.read(self._fd, 8192)
        self._bytes += piece
        return not piece

    @property
    def started(self) -> bool:
        """Whether the server was launched and any older one is gone."""
        return self._bytes.startswith(server_supervisor.STARTED)

    def failure(self) -> Failure:
        """Return why the server failed, including anything it printed before opening its log."""
        failure = Failure.decode(self._bytes.removeprefix(server_supervisor.STARTED))
        if not failure.log and (output := server_supervisor.log_tail(str(self._log), self._log_offset)):
            failure.reason += f"\n{output}"
        return failure

    def close(self) -> None:
        os.close(self._fd)


def _launch(folder: Folder, start_fd: int, *, durable: bool, module: Path | None) -> _SupervisorReport:
    """Start a detached supervisor, which takes over the start lock."""
    writer = reader = -1
    try:
        binary = find_binary()
        program = [_python(), "-I", "-S", server_supervisor.__file__]
        reader, writer = locks.tracked_pipe()
        server_supervisor.rotate_log(str(folder.supervisor_log))
        log_fd = locks.open_above_stdio(str(folder.supervisor_log), os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        with os.fdopen(log_fd, "ab") as log:
            offset = log.seek(0, os.SEEK_END)
            arguments = [str(folder.home), folder.socket, binary, str(start_fd), str(writer)]
            with locks.passing_on(start_fd, writer):
                process = subprocess.Popen(
                    [*program, *arguments, repr(idle_s()), str(int(durable)), str(module or "")],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd="/",
                    start_new_session=True,
                    pass_fds=(start_fd, writer),
                )
            with process:
                pass  # wait for the launcher, which forks the supervisor and exits at once
    except BaseException as error:
        if reader >= 0:
            os.close(reader)
        if isinstance(error, OSError):
            raise unusable(folder.home, error) from None
        raise
    finally:
        locks.close(start_fd)
        if writer >= 0:
            locks.close(writer)
    return _SupervisorReport(reader, binary, folder.supervisor_log, offset)


def _python() -> str:
    """Find the Python executable. If Python is embedded, `sys.executable` may be the host program."""
    roots = (sys.prefix, sys.base_prefix)
    for path in (Path(sys.executable or ""), *(Path(root, "bin", "python3") for root in roots)):
        if path.name.lower().startswith(("python", "pypy")) and os.access(path, os.X_OK):
            return str(path)
    raise EmbeddedServerError(
        f"embedded server: found no Python executable to run its supervisor (sys.executable is {sys.executable!r}); "
        "run `echomq server` for this folder, or configure a server URL"
    )


def _make_durable(folder: Folder) -> None:
    """Make the running server fsync after every write.

    Another process may have started the server with one fsync per second.
    """
    answer: object
    try:
        answer = probe.ask(folder.socket, "CONFIG", "SET", "appendfsync", "always", timeout_s=10.0)
    except OSError as error:
        answer = error
    if answer != b"OK":
        raise EmbeddedServerError(f"embedded server: could not set appendfsync=always on {folder.socket}: {answer!s}")
