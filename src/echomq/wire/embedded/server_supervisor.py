"""The supervisor: a detached process that owns the embedded server. If the supervisor dies, so does the server.

To start within milliseconds, it is run by path with `python -I -S` and imports nothing from echomq and little of the
standard library (no pathlib). That is why the folder's file names are defined here.

Invariants:

* `start.lock` is held from before the supervisor exists (its starter passes the lock on) until it exits.
* The server inherits `server.lock` and holds it even without a supervisor, so two servers never write to one folder.
* An idle server is stopped only while `users.lock` is held exclusively, so no user arrives during shutdown.
* An idle server is not stopped while it has confirmed writes that don't fit on its disk.
* A server is not started on a full disk. One that syncs would exit again at its first write.
* The user's data is never deleted.
"""

# ruff: noqa: PTH105, PTH108, PTH112, PTH116, PTH118, PTH121, PTH123, PTH208  (pathlib is slow to import)

from __future__ import annotations

import errno
import fcntl
import os
import select
import signal
import sys
import time
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

START_LOCK = "start.lock"
USERS_LOCK = "users.lock"
SERVER_LOCK = "server.lock"
SUPERVISOR_PID = "supervisor.pid"
SERVER_PID = "server.pid"
SERVER_LOG = "server.log"
SUPERVISOR_LOG = "supervisor.log"
DATA = "data"

STARTED = b"started\n"
"""The supervisor's first report: the server was launched, and any older server is gone. A `Failure` may follow."""
DISK_FULL = "its disk is full"
"""The reason of a `Failure` that passes once the disk has room."""

IDLE_S = 10.0
"""Seconds without a user after which the server is stopped."""
LOG_LIMIT = 4_000_000
_OLD_SERVER_TERM_S = 1.0
_OLD_SERVER_KILL_S = 10.0
_OLD_SERVER_GIVE_UP_S = 20.0
_STOP_S = 60.0
_BIND_S = 10.0
_INFO_S = 5.0
_SPARE_BYTES = 1_000_000
"""How much more room than its unwritten bytes the server must have, to allow for the file system's overhead."""
_PR_SET_PDEATHSIG = 1
_NOISE = (
    "Memory overcommit",
    "Transparent Huge Pages",
    "maximum open files",
    "oO0OoO0OoO0Oo",
    "Redis version=",
    "Valkey version=",
    "Configuration loaded",
    "Server initialized",
)


class Failure:
    """Why the server failed to start, or exited. `log` is the end of its log, and `code` its exit code or -signal.

    `is_fatal` means that another start would fail too. Otherwise the server was stopped or killed from outside, and
    another start may succeed.
    """

    def __init__(self, reason: str, *, is_fatal: bool, code: int = 0, log: str = "") -> None:
        self.reason = reason
        self.is_fatal = is_fatal
        self.is_disk_full = reason == DISK_FULL
        self.code = code
        self.log = log

    def __str__(self) -> str:
        return f"{self.reason}; its log says:\n{self.log}" if self.log else self.reason

    def encode(self) -> bytes:
        return f"{self.is_fatal:d}\0{self.code}\0{self.reason}\0{self.log}".encode("utf-8", "replace")[:4096]

    @staticmethod
    def decode(report: bytes) -> Failure:
        if not report:
            return Failure("its supervisor exited without reporting a reason", is_fatal=False)
        is_fatal, code, rest = report.decode("utf-8", "replace").split("\0", 2)
        reason, _, log = rest.partition("\0")
        return Failure(reason, is_fatal=is_fatal == "1", code=int(code), log=log)


def server_arguments(home: str, socket: str, *, durable: bool, module: str = "") -> list[str]:
    """Return the server's settings as command-line arguments. Values are unquoted, because the server quotes them."""
    settings = {
        "port": "0",
        "unixsocket": socket,
        "unixsocketperm": "700",
        "daemonize": "no",
        "dir": os.path.join(home, DATA),
        "logfile": os.path.join(home, SERVER_LOG),
        "appendonly": "yes",
        "appendfsync": "always" if durable else "everysec",
        "aof-load-truncated": "yes",
        "auto-aof-rewrite-min-size": "8mb",  # each start replays the whole file, including the jobs that have finished
        # Store plain commands, which every supported server can load. A dump opens only on the same kind of server, in
        # the same or a newer version.
        "aof-use-rdb-preamble": "no",
        "save": "",
        "maxmemory-policy": "noeviction",
        "hash-max-listpack-value": "1024",
        "enable-debug-command": "no",
        **({"loadmodule": module} if module else {}),
    }
    return [word for name, value in settings.items() for word in (f"--{name}", value)]


def write_atomically(path: str, text: str) -> None:
    """Replace a small file in one step, so that a reader never sees half of it."""
    new = f"{path}.{os.getpid()}"
    fd = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        os.write(fd, text.encode("utf-8", "replace"))
    finally:
        os.close(fd)
    os.replace(new, path)


def read_pid(path: str) -> int | None:
    """Return the pid on the file's first line, or None if it is missing or invalid."""
    try:
        with open(path, "rb") as file:
            word = file.read(64).split(b"\n", 1)[0].strip()
    except OSError:
        return None
    return int(word) if word.isdigit() and 1 < int(word) < 2**31 else None


def is_our_server(pid: int, home: str, socket: str) -> bool:
    """Return whether the process is this folder's server. Pids are reused, so check before sending a signal."""
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    if os.path.isdir("/proc/self"):
        try:
            return os.path.samefile(f"/proc/{pid}/cwd", os.path.join(home, DATA))
        except OSError:
            return False
    import subprocess  # imported lazily, because it takes as long as all the other imports together

    listing = subprocess.run(["/bin/ps", "-ww", "-o", "command=", "-p", str(pid)], capture_output=True, check=False)
    return os.fsencode(socket) in listing.stdout  # the server's process title includes its socket path


def log_tail(path: str, offset: int) -> str:
    """Return the log's warnings from `offset` on, or else its last lines, without the usual noise."""
    try:
        with open(path, "rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(min(offset, size), size - 16_384))
            lines = file.read().decode("utf-8", "replace").splitlines()
    except OSError:
        return ""
    lines = [line for line in lines if line.strip() and not any(noise in line for noise in _NOISE)]
    warnings = [line.split(" # ", 1)[1] for line in lines if " # " in line]
    return "\n".join((warnings or lines)[-6:])


def exited_for_its_disk(home: str, log_offset: int) -> bool:
    """Return whether the disk is why a server has exited. One that syncs does so at the first write that fails.

    It logs that, unless the disk has no room for the line either.
    """
    return is_disk_full(home) or "AOF fsync policy is 'always'" in log_tail(os.path.join(home, SERVER_LOG), log_offset)


def is_disk_full(home: str) -> bool:
    """Return whether a folder has too little room for a server to start."""
    try:
        return _free_bytes(os.path.join(home, DATA)) < _SPARE_BYTES
    except OSError:  # the folder was removed
        return False


def _free_bytes(path: str) -> int:
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize


def rotate_log(log: str) -> None:
    """Rotate a long log, keeping one old copy. The server reopens its log for every line."""
    if file_size(log) > LOG_LIMIT:
        os.replace(log, log + ".1")


def _fill_standard_files() -> None:
    """Open /dev/null for closed standard streams, so that the server's output cannot end up in another file."""
    while (fd := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(fd, True)
    os.close(fd)


def _try_exclusive(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def same_file(fd: int, path: str | os.PathLike[str]) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), os.stat(path))
    except OSError:
        return False


def _find_prctl() -> Callable[..., int] | None:
    """Return `prctl`, with which a process asks for a signal when its parent exits, or None if this is not Linux."""
    import ctypes  # imported late, as every client imports this module for its constants

    return getattr(ctypes.CDLL(None), "prctl", None)


def _wake_only(number: int, frame: FrameType | None) -> None:
    """Do nothing: the signal only needs to write to the wakeup pipe."""


def file_size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError:
        return 0


def _unwritten_bytes(socket_path: str) -> int:
    """Ask the server how much it has yet to write to its append-only file. Raises `OSError` or `ValueError`."""
    import socket  # imported lazily, so that the supervisor starts faster

    with socket.socket(socket.AF_UNIX) as server:
        server.settimeout(_INFO_S)
        server.connect(socket_path)
        server.sendall(b"INFO persistence\r\n")
        _, _, rest = server.recv(65_536).partition(b"aof_buffer_length:")
    return int(rest.partition(b"\r\n")[0])


class ServerSupervisor:
    """Starts, watches and stops one server.

    `start_fd` holds the folder's start lock. With `idle_s=None` the server runs until it is told to stop. `module` is
    the native module's path. `report_fd` is the pipe for reporting success or failure to the starting process.
    """

    def __init__(
        self,
        *,
        home: str,
        socket: str,
        binary: str,
        start_fd: int,
        idle_s: float | None,
        durable: bool,
        module: str = "",
        report_fd: int | None = None,
    ) -> None:
        self._home = home
        self._socket = socket
        self._binary = binary
        self._start_fd = start_fd
        self._idle_s = idle_s
        self._arguments = server_arguments(home, socket, durable=durable, module=module)
        self._report_fd = report_fd
        self._poll_s = 1.0 if idle_s is None else min(1.0, max(idle_s / 4, 0.02))
        self._users_fd = self._lifeline_fd = -1
        self._server_pid = 0
        self._status: int | None = None
        self._log_offset = 0
        self._stop_requested = False
        self._bound = False
        self._started = time.monotonic()
        self._free_since: float | None = None
        self._has_logged_full_disk = False

    def run(self) -> Failure | None:
        """Run the server until it exits. Return why it failed, if it did. Main thread only."""
        _fill_standard_files()
        wake, waker = os.pipe()
        os.set_blocking(waker, False)
        os.set_blocking(wake, False)
        before_mask = signal.pthread_sigmask(signal.SIG_SETMASK, ())  # clear any signal mask that we inherited
        before_waker = signal.set_wakeup_fd(waker, warn_on_full_buffer=False)
        handlers: dict[signal.Signals, Callable[[int, FrameType | None], None] | signal.Handlers] = {
            signal.SIGCHLD: _wake_only,
            signal.SIGTERM: self._stop_soon,
            signal.SIGINT: self._stop_soon,
            signal.SIGHUP: self._stop_soon if self._idle_s is None else signal.SIG_IGN,
        }
        before = {number: signal.signal(number, handler) for number, handler in handlers.items()}
        try:
            return self._supervise(wake)
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)
            signal.set_wakeup_fd(before_waker)
            signal.pthread_sigmask(signal.SIG_SETMASK, before_mask)
            for fd in (wake, waker, self._users_fd, self._lifeline_fd):
                if fd >= 0:
                    os.close(fd)

    def _supervise(self, wake: int) -> Failure | None:
        if reason := self._start():
            failure = Failure(reason, is_fatal=True)
            self._report(failure.encode())
            return failure
        self._report(STARTED)
        while self._status is None:
            select.select([wake], [], [], self._poll_s if self._bound else 0.01)
            with suppress(BlockingIOError):
                while os.read(wake, 512):
                    pass
            self._check_server()
        return self._explain_end()

    def _path(self, name: str) -> str:
        return os.path.join(self._home, name)

    def _log(self, message: str) -> None:
        stamp = time.strftime("%Y-%m-%d %H:%M:%S")
        with suppress(OSError):
            os.write(2, f"{stamp} supervisor {os.getpid()}: {message}\n".encode("utf-8", "replace"))

    def _stop_soon(self, *_: object) -> None:
        self._stop_requested = True

    def _report(self, data: bytes) -> None:
        if self._report_fd is None:
            return
        with suppress(OSError):  # the starting process is no longer listening
            os.write(self._report_fd, data)

    # Methods that start the server

    def _start(self) -> str:
        try:
            return self._start_or_explain()
        except OSError as error:
            if self._server_pid:
                os.kill(self._server_pid, signal.SIGKILL)  # a process that has only just been forked can miss SIGTERM
                self._stop(f"{error}")
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                return DISK_FULL
            return f"{error.strerror}: {error.filename or self._home}"

    def _start_or_explain(self) -> str:
        data = self._path(DATA)
        # A server that dies while it rewrites its append-only file leaves a copy of its data. An old server that still
        # runs only loses that rewrite. Delete the copies first, since they may be what fills the disk.
        for name in os.listdir(data):
            if name.startswith("temp-rewriteaof-"):
                with suppress(FileNotFoundError):
                    os.unlink(os.path.join(data, name))
        if is_disk_full(self._home):
            return DISK_FULL
        write_atomically(self._path(SUPERVISOR_PID), f"{os.getpid()}\n{os.uname().nodename}\n")
        self._users_fd = os.open(self._path(USERS_LOCK), os.O_RDWR | os.O_CREAT, 0o600)
        server_fd = os.open(self._path(SERVER_LOCK), os.O_RDWR | os.O_CREAT, 0o600)
        if not self._await_old_server(server_fd):
            pid = read_pid(self._path(SERVER_PID))
            return f"an older server (pid {pid or 'unknown'}) still holds the folder; stop it and try again"
        rotate_log(self._path(SERVER_LOG))
        self._log_offset = file_size(self._path(SERVER_LOG))
        if os.path.lexists(self._socket):
            os.unlink(self._socket)  # the socket is stale, since we hold the server lock
        self._server_pid = self._launch(server_fd)
        os.close(server_fd)
        write_atomically(self._path(SERVER_PID), f"{self._server_pid}\n")
        self._log(f"started server {self._server_pid} ({self._binary}) on {self._socket}")
        return ""

    def _await_old_server(self, server_fd: int) -> bool:
        """Take the server lock. A server whose supervisor died gets SIGTERM, then SIGKILL.

        On Linux such a server is already shutting down. Elsewhere it has not been signalled yet.
        """
        began = time.monotonic()
        sent_signal = 0
        while not _try_exclusive(server_fd):
            waited = time.monotonic() - began
            pid = read_pid(self._path(SERVER_PID))
            wanted = signal.SIGKILL if waited > _OLD_SERVER_KILL_S else signal.SIGTERM
            if waited > _OLD_SERVER_GIVE_UP_S:
                return False
            late = waited > _OLD_SERVER_TERM_S
            if late and wanted != sent_signal and pid and is_our_server(pid, self._home, self._socket):
                self._log(f"server {pid} has outlived its supervisor; sending {wanted.name}")
                os.kill(pid, wanted)
                sent_signal = wanted
            time.sleep(0.005)  # the old server is not our child, so poll for its exit
        return True

    def _launch(self, server_fd: int) -> int:
        argv = [self._binary, *self._arguments]
        # Use the C locale, so that the server starts even if the user's locale is not installed.
        environment = {**os.environ, "LC_ALL": "C"}
        prctl, lifeline = _find_prctl(), -1
        if prctl is None:
            lifeline, self._lifeline_fd = os.pipe()
        parent = os.getpid()
        pid = os.fork()
        if pid:
            if prctl is None:
                os.close(lifeline)
            return pid
        try:
            os.setsid()  # a terminal's Ctrl-C reaches only the supervisor
            if prctl is None:
                # Start a shell that kills the server when the supervisor exits, which closes the shell's stdin. The
                # shell is in the server's process group, so the server's pid cannot be reused while the shell is
                # waiting.
                watcher = ["sh", "-c", f"read _; kill {os.getpid()} 2>/dev/null"]
                os.posix_spawn("/bin/sh", watcher, {}, file_actions=[(os.POSIX_SPAWN_DUP2, lifeline, 0)])
            os.umask(0o077)
            os.set_inheritable(server_fd, True)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.signal(signal.SIGHUP, signal.SIG_DFL)
            os.chdir(self._path(DATA))
            if prctl is not None:
                # Ask for SIGTERM when the supervisor exits, which lets the server save the writes it has acknowledged.
                # The signal is tied to the forking thread, but that is the main thread, which lives as long as the
                # supervisor.
                prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM), 0, 0, 0)
            if os.getppid() == parent:
                os.execve(self._binary, argv, environment)  # noqa: S606 - a shell is not wanted
        except OSError as error:
            os.write(2, f"cannot run {self._binary}: {error.strerror}\n".encode("utf-8", "replace"))
        finally:
            os._exit(127)

    # Methods that watch and stop the running server

    def _check_server(self) -> None:
        """Check each reason for stopping the server."""
        if self._reap():
            return
        if self._stop_requested:
            self._stop("received a stop request")
        elif not same_file(self._start_fd, self._path(START_LOCK)):
            self._stop("the folder was removed or replaced")
        elif not self._check_socket():
            self._stop("the socket was removed, so no client can reach the server")
        else:
            rotate_log(self._path(SERVER_LOG))
            if self._idle_s is not None:
                self._stop_if_idle(self._idle_s)

    def _check_socket(self) -> bool:
        """Return False if the server's socket file was removed, or has not appeared in time.

        Loading a lot of data does not delay the socket, because the server creates the socket first.
        """
        if os.path.lexists(self._socket):
            self._bound = True
            return True
        return not self._bound and time.monotonic() - self._started < _BIND_S

    def _stop_if_idle(self, idle_s: float) -> None:
        if not _try_exclusive(self._users_fd):
            self._free_since = None
            return
        now = time.monotonic()
        if self._free_since is None:
            self._free_since = now
        if now - self._free_since >= idle_s and not self._waits_for_disk_space():
            # Keep holding the users' lock, so that no new user arrives during the shutdown.
            self._stop(f"no client has used the server for {idle_s:g} s")
        else:
            fcntl.flock(self._users_fd, fcntl.LOCK_UN)

    def _waits_for_disk_space(self) -> bool:
        """Return whether the server has confirmed writes that don't fit on its disk. A stop would lose them.

        A failed write alone is no reason to wait: if the disk has room, a restart may be the only cure.
        """
        try:
            unwritten = _unwritten_bytes(self._socket)
            free = _free_bytes(os.path.join(self._path(DATA), "appendonlydir"))
        except OSError, ValueError:  # the server doesn't answer, or the user has deleted its data
            return False
        is_waiting = unwritten > 0 and free < unwritten + _SPARE_BYTES
        if is_waiting and not self._has_logged_full_disk:
            self._log("the disk is full, so the idle server will keep running until it has room for its last writes")
        self._has_logged_full_disk = is_waiting
        return is_waiting

    def _reap(self) -> bool:
        if self._status is None:
            pid, status = os.waitpid(self._server_pid, os.WNOHANG)
            if pid:
                self._status = status
        return self._status is not None

    def _stop(self, why: str) -> None:
        """Ask the server to save and exit, and wait for it. Kill it if it hangs."""
        self._stop_requested = True
        self._log(f"{why}; stopping server {self._server_pid}")
        os.kill(self._server_pid, signal.SIGTERM)
        deadline = time.monotonic() + _STOP_S
        while not self._reap():
            if time.monotonic() > deadline:
                self._log("the server did not stop in time; killing it")
                os.kill(self._server_pid, signal.SIGKILL)
                deadline += _STOP_S
            time.sleep(0.005)  # waitpid has no timeout

    def _explain_end(self) -> Failure | None:
        assert self._status is not None
        code = os.waitstatus_to_exitcode(self._status)
        for name in (SERVER_PID, SUPERVISOR_PID):
            with suppress(OSError):
                os.unlink(self._path(name))
        if self._stop_requested or code == 0:
            self._log("the server has stopped")
            self._report(Failure("the server was stopped", is_fatal=False).encode())
            return None
        manner = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
        log = log_tail(self._path(SERVER_LOG), self._log_offset)
        failure = Failure(f"the server {manner}", is_fatal=code > 0, code=code, log=log)
        if exited_for_its_disk(self._home, self._log_offset):
            failure = Failure(DISK_FULL, is_fatal=True, log=log)
        self._log(str(failure))
        self._report(failure.encode())
        return failure


def main(arguments: list[str]) -> None:
    """Detach and run. Arguments: HOME SOCKET BINARY START_FD REPORT_FD IDLE_S DURABLE MODULE (may be empty)."""
    home, socket, binary, start_fd, report_fd, idle_s, durable, module = arguments
    if os.lseek(int(start_fd), 1, os.SEEK_CUR) > 1:
        # Exit, because another supervisor was given the same start lock (see `locks.share_start_lock`). Each supervisor
        # advances the lock file's shared offset by one, so an offset above 1 means that this one is not the first.
        return
    for fd in (int(start_fd), int(report_fd)):
        os.set_inheritable(fd, False)
    if os.fork():
        os._exit(0)  # orphan the supervisor, so that it leaves no zombie in the user's process
    os.umask(0o077)
    supervisor = ServerSupervisor(
        home=home,
        socket=socket,
        binary=binary,
        start_fd=int(start_fd),
        report_fd=int(report_fd),
        idle_s=float(idle_s),
        durable=durable == "1",
        module=module,
    )
    sys.exit(1 if supervisor.run() else 0)


if __name__ == "__main__":
    main(sys.argv[1:])
