"""Starts the child processes of a worker or supervisor, and links each to its parent by a socket.

A child is a fresh interpreter or, with `--preload`, a fork of the template (`template.py`). It has its own process
group, so terminal signals reach it only through its parent. It exits whenever its parent does: it sees the link close,
and on Linux it gets a signal too. Messages are msgpack frames. Only the child's main function, which comes from its own
parent, is pickled.

Keep the imports light: a child must be tied to its parent before it does anything else.
"""

from __future__ import annotations

import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from echomq._startup import pause_collector, resume_collector
from echomq._system import system
from echomq.worker.child_processes.import_paths import ECHOMQ_FOLDER, STANDARD_LIBRARY, library_folders, path_for_child
from echomq.worker.child_processes.release import Release

if TYPE_CHECKING:
    from echomq.worker.child_processes.template import ForkedProcess, Template

_CRASH_STATUS: Final = 0xC0000000
"""Exit codes from here up are how Windows reports a crash."""
_HEADER_BYTES: Final = 4
_READ_BYTES: Final = 65_536
_BOOTSTRAP: Final = (
    "import sys; sys.path[:] = {standard_library!a}, sys.argv[1], *filter(None, sys.path); "
    "import echomq.worker.child_processes.process_link as link; "
    "link.first_libraries = {libraries!a}; link.first_imports = {imports!r}; link.main()"
)
"""The program of a fresh interpreter. It passes values to `main` as attributes of this module.

The standard library precedes EchoMQ's folder, which may hold an old backport such as `pathlib`. The empty entry that
`-c` adds for the working directory is dropped.
"""

first_libraries: dict[str, str] = {}
"""In a fresh interpreter, its parent's `library_folders`."""
first_imports: tuple[str, ...] = ()
"""In a fresh interpreter, the `imports` that its parent has passed to `start`."""

_starting: Final = threading.RLock()
"""A lock that keeps jobs from forking while a child process starts.

A fork would inherit the error pipe of `Popen`, which waits until every copy of that pipe is closed.
"""
system.at_fork(before=_starting.acquire, after_in_parent=_starting.release, after_in_child=_starting.release)

_template: Template | None = None

ChildProcess: TypeAlias = "subprocess.Popen[bytes] | ForkedProcess"
ChildMain = Callable[..., int]
"""A child's main function, which takes the child's copies of any passed descriptors, and then the link.

It returns the exit code. It must be a module-level function, or a `partial` of one.
"""


class LinkClosedError(Exception):
    """The other end is gone."""


class ProcessLink:
    """One blocking end of the link between parent and child. One thread reads; any thread may write."""

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(True)  # override any `socket.setdefaulttimeout` in either process
        self.socket = end
        self._frames = Frames()

    @classmethod
    def inherited(cls, fd: int) -> ProcessLink:
        """Return a child's end of a link, and keep its jobs' subprocesses from inheriting it."""
        return cls(system.inherited_socket(fd))

    def send(self, *message: object) -> None:
        """Send one message. If the other end is gone, this does nothing and `receive` reports the error."""
        with suppress(OSError):
            self.socket.sendall(encode_frame(message))

    def receive(self) -> list[Any]:
        """Wait for the next message. Raises `LinkClosedError` if the other end is gone."""
        while (message := self._frames.next()) is None:
            try:
                data = self.socket.recv(_READ_BYTES)
            except OSError as error:
                raise LinkClosedError(str(error)) from error
            if not data:
                raise LinkClosedError("the other process closed the connection")
            self._frames.feed(data)
        return message

    def close(self) -> None:
        """Close the link, waking the readers at both ends."""
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()


class Frames:
    """Splits the bytes that arrive on a link into messages."""

    def __init__(self) -> None:
        self._data = bytearray()

    def feed(self, data: bytes) -> None:
        self._data += data

    def next(self) -> list[Any] | None:
        """Remove and return the oldest message, or return None if it is still incomplete."""
        data = self._data
        if not data or len(data) < (end := _HEADER_BYTES + int.from_bytes(data[:_HEADER_BYTES], "big")):
            return None
        message: list[Any] = _msgpack().decode(data[_HEADER_BYTES:end])
        del data[:end]
        return message


def encode_frame(message: tuple[object, ...]) -> bytes:
    data: bytes = _msgpack().encode(message)
    return len(data).to_bytes(_HEADER_BYTES, "big") + data


@cache
def _msgpack() -> ModuleType:
    import msgspec

    return msgspec.msgpack


def use_template(template: Template) -> None:
    """Make `start` fork its children from `template`, for as long as that lives."""
    global _template
    _template = template


def is_preloaded() -> bool:
    """Return whether this process has or had a template."""
    return _template is not None


def end_template() -> None:
    """End the template and its children, if this process has started one."""
    if _template is not None:
        _template.close()


def start(
    child_main: ChildMain,
    label: str,
    death_signal: signal.Signals,
    folder: Path | None = None,
    pass_fds: tuple[int, ...] = (),
    *,
    imports: tuple[str, ...] = (),
    last_folders: Sequence[Path] = (),
    release: Release = Release(),  # noqa: B008  (a frozen value)
) -> tuple[ChildProcess, socket.socket]:
    """Start a child that runs `child_main`. Return the process and the parent's end of the link.

    `label` appears in the process list, unless the child is a fork. On Linux, the child gets `death_signal` when this
    process ends, and a fresh interpreter also when the calling thread ends. It starts in `folder`, if that still
    exists, and inherits the environment, `pass_fds` and `sys.path`, to which `last_folders` are added. Raises `OSError`
    if no process can be started.

    A fresh interpreter first imports the modules in `imports`, with the garbage collector paused. They must not import
    any of the user's code. It takes Python and all these paths from `release`.
    """
    ours, theirs = system.socket_pair()
    try:
        libraries = {name: release.locate(place) for name, place in library_folders().items()}
        standard_library = release.locate(STANDARD_LIBRARY)
        program = _BOOTSTRAP.format(standard_library=standard_library, libraries=libraries, imports=imports)
        numbers = (theirs.fileno(), os.getpid(), int(death_signal))
        python, echomq = release.locate(sys.executable), release.locate(ECHOMQ_FOLDER)
        command = [python, "-c", program, echomq, *map(str, numbers), label]
        cwd = folder and Path(release.locate(folder))
        cwd = cwd if cwd is not None and cwd.is_dir() else None
        fds = (theirs.fileno(), *pass_fds)
        process: ChildProcess
        with _starting:
            if _template is not None and (forked := _template.fork(death_signal, fds)) is not None:
                process, child_main = forked, partial(_run_in, cwd, dict(os.environ), child_main)
            else:
                process = system.start_python(command, release.environment(), cwd, fds)
                child_main = partial(child_main, *pass_fds)
    except BaseException:
        ours.close()
        raise
    finally:
        theirs.close()
    try:
        # This send can't deadlock, because the child reads the message before it writes anything. If the child has
        # died, the caller finds out when it waits for the child.
        ProcessLink(ours).send(path_for_child(last_folders, release), pickle.dumps(child_main))
    except BaseException:
        ours.close()
        process.kill()
        process.wait()
        raise
    return process, ours


def tree_of(process: ChildProcess) -> system.ProcessTree | ForkedProcess:
    """Return a handle on a child and its descendants. On `OSError`, kill the child and re-raise."""
    if not isinstance(process, subprocess.Popen):
        return process
    try:
        with _starting:
            return system.ProcessTree(process)
    except OSError:
        process.kill()
        process.wait()
        raise


def current_folder() -> Path | None:
    """Return the working directory, or None if it was removed."""
    try:
        return Path.cwd()
    except OSError:
        return None


def exit_text(code: int) -> str:
    if code >= _CRASH_STATUS:
        return f"status {code:#x}"
    if code >= 0:
        return f"exit code {code}"
    with suppress(ValueError):
        return signal.Signals(-code).name
    return f"signal {-code}"


def main() -> None:
    """The entry point of a fresh interpreter. See `start` for its arguments."""
    _, _, number, parent, death_signal, _ = sys.argv
    system.signal_at_parents_end(int(death_signal))
    if os.getppid() != int(parent):
        sys.exit(1)  # the parent has already died
    system.use_utf8()
    link = ProcessLink.inherited(int(number))
    pause_collector()
    for name, folder in first_libraries.items():
        sys.path.insert(1, folder)  # behind the standard library
        with suppress(ImportError):  # an upgrade on disk may have removed an optional library
            import_module(name)
    pickled = _receive_main(link)
    for name in first_imports:
        import_module(name)
    from echomq.wire.server_warnings import allow_eviction

    allow_eviction()  # every child serves a worker, and its forks inherit this
    resume_collector()  # before unpickling, which may import the user's code
    child_main: ChildMain = pickle.loads(pickled)  # noqa: S301  (from the process that has started this one)
    sys.exit(child_main(link))


def run_forked(template: Template, fds: list[int]) -> int:
    """The entry point of a fork of the template (a `ForkedMain`)."""
    use_template(template)
    link = ProcessLink.inherited(fds[0])
    child_main: ChildMain = pickle.loads(_receive_main(link))  # noqa: S301  (from the process that has asked for this one)
    return child_main(*fds[1:], link)


def _receive_main(link: ProcessLink) -> bytes:
    """Adopt the parent's `sys.path`, and return the pickled main function."""
    try:
        path, pickled = link.receive()
    except LinkClosedError:
        sys.exit(1)
    sys.path[:] = map(os.fsdecode, path)
    sys.argv[1:] = []
    return bytes(pickled)


def _run_in(folder: Path | None, environment: dict[str, str], child_main: ChildMain, *arguments: object) -> int:
    """Run `child_main` in a fork, with the folder and environment that a fresh interpreter would have inherited."""
    for name in os.environ.keys() - environment.keys():
        del os.environ[name]
    os.environ.update(environment.items() - os.environ.items())
    if folder is not None:
        os.chdir(folder)
    return child_main(*arguments)
