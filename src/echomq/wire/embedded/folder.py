"""Finds, creates and checks the folder that holds an embedded server's files."""

from __future__ import annotations

import errno
import hashlib
import logging
import os
import shlex
import stat
from dataclasses import dataclass
from pathlib import Path

from echomq._system import system
from echomq.protocol.errors import EmbeddedServerError, InvalidInputError
from echomq.wire.embedded import server_supervisor

HOME_VARIABLE = "ECHOMQ_HOME"
"""The folder in which the embedded server keeps its data. Default: `.echomq` in your project's root."""
FOLDER_NAME = ".echomq"
SOCKET_NAME = "server.sock"
SOCKET_LIMIT = system.SOCKET_PATH_BYTES
"""The maximum length of a Unix socket path, in bytes."""
SHORT_ROOT = "/tmp"  # noqa: S108 - not $TMPDIR: every user of a folder must find the same socket
PROJECT_FILE = "pyproject.toml"
_PROJECT_MARKS = (PROJECT_FILE, ".git", "manage.py")
_UNUSED_BYTES = 1 << 16
"""When checking whether a folder was ever used, a data file larger than this counts as used without being read."""

logger = logging.getLogger("echomq")
_logged_folders: set[Path] = set()


@dataclass(frozen=True, slots=True)
class Folder:
    """The files of one embedded server; `home` is the folder's real path."""

    home: Path
    socket: str

    @property
    def data(self) -> Path:
        """The directory of the server's append-only file."""
        return self.home / server_supervisor.DATA

    @property
    def start_lock(self) -> Path:
        """The lock file that the folder's supervisor holds exclusively."""
        return self.home / server_supervisor.START_LOCK

    @property
    def users_lock(self) -> Path:
        """Every user of the server holds a shared lock on this file."""
        return self.home / server_supervisor.USERS_LOCK

    @property
    def server_log(self) -> Path:
        return self.home / server_supervisor.SERVER_LOG

    @property
    def supervisor_log(self) -> Path:
        """The supervisor's log, plus anything the server printed before opening its own."""
        return self.home / server_supervisor.SUPERVISOR_LOG

    @property
    def server_pid(self) -> Path:
        """The file that holds the server's pid while the server runs."""
        return self.home / server_supervisor.SERVER_PID

    @property
    def supervisor_pid(self) -> Path:
        """The file that holds the supervisor's pid and host name while the supervisor runs."""
        return self.home / server_supervisor.SUPERVISOR_PID


def find_home(explicit: str | os.PathLike[str] | None = None, *, may_share: bool = False) -> Path:
    """Return the folder to use: `explicit`, else `$ECHOMQ_HOME`, else `.echomq` in this directory or a parent.

    Nothing is created. Unless `may_share`, raises `InvalidInputError` if that `.echomq` is above the project, in a
    directory that is no project itself, since other projects would find it too.
    """
    named = os.fspath(explicit) if explicit is not None else os.environ.get(HOME_VARIABLE, "")
    if not isinstance(named, str):
        raise EmbeddedServerError(f"embedded server: the folder must be a string or a Path, not bytes: {named!r:.200}")
    if "\0" in named:
        raise EmbeddedServerError(
            f"embedded server: the folder name {named!r} contains a NUL character; choose another name"
        )
    try:
        if named:
            return expand_tilde(named, "the folder").absolute()
        here = Path.cwd()
    except FileNotFoundError:
        raise EmbeddedServerError(
            f"embedded server: the working directory no longer exists; change to another one or set {HOME_VARIABLE}"
        ) from None
    home = _search_upwards(here)
    below = (each for each in (here, *here.parents) if home.parent in each.parents)
    if not (may_share or _is_project(home.parent)) and (project := next(filter(_is_project, below), None)):
        raise InvalidInputError(
            f"the embedded server in {home} is outside the project {project}, so other projects could run its jobs; to "
            f"give the project its own server, run `mkdir {shlex.quote(str(project / FOLDER_NAME))}`; to use that one "
            f"and the jobs in it, set {HOME_VARIABLE}={shlex.quote(str(home))}"
        )
    return home


def _search_upwards(here: Path) -> Path:
    """Return `.echomq` in the first directory that has a `pyproject.toml` or an `.echomq` that we own.

    The fallback is `here`. It also applies if the search finds only folders that were never used, which would otherwise
    make unrelated projects share a server.
    """
    nearest = None
    for directory in (here, *here.parents):
        home = directory / FOLDER_NAME
        if _is_our_directory(home):
            nearest = nearest or home
            if directory == here or _is_used(home):
                return nearest
        if (directory / PROJECT_FILE).is_file():
            return nearest or home
    return here / FOLDER_NAME


def _is_project(directory: Path) -> bool:
    return any((directory / mark).exists() for mark in _PROJECT_MARKS)


def _is_used(home: Path) -> bool:
    """Return whether the folder's server is running, or has stored a key of any queue."""
    try:
        return (home / server_supervisor.SUPERVISOR_PID).exists() or any(
            file.stat().st_size > _UNUSED_BYTES or b"emq:{" in file.read_bytes()
            for file in (home / server_supervisor.DATA).rglob("*")
            if file.is_file()
        )
    except OSError:
        return True


def expand_tilde(named: str, what: str) -> Path:
    """Expand a leading `~` or `~user`."""
    try:
        return Path(named).expanduser()
    except RuntimeError:
        user = named.partition("/")[0]
        raise EmbeddedServerError(
            f"embedded server: {what} is {named}, but {user} has no home directory on this machine; use an absolute "
            "path"
        ) from None


def _is_our_directory(path: Path) -> bool:
    """Check ownership, so that we do not pick up another user's `.echomq` in a parent such as /tmp."""
    try:
        found = path.stat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid()


def locate(home: Path) -> Folder:
    """Work out the folder's paths without creating or checking anything."""
    try:
        real = home.resolve()
    except (OSError, RuntimeError, ValueError) as error:
        why = "its symbolic links form a loop" if isinstance(error, RuntimeError) else error
        raise EmbeddedServerError(
            f"embedded server: cannot use the folder {str(home)!r}: {why}; set {HOME_VARIABLE} to another one"
        ) from None
    socket = real / SOCKET_NAME
    if len(os.fsencode(socket)) > SOCKET_LIMIT:
        digest = hashlib.sha256(os.fsencode(real)).hexdigest()[:24]
        socket = Path(SHORT_ROOT, f"echomq-{os.geteuid()}", f"{digest}.sock")
    return Folder(real, str(socket))


def open_folder(home: Path) -> Folder:
    """Create the folder if needed. Raises `EmbeddedServerError` with advice if it cannot be used."""
    folder = locate(home)
    try:
        _make_private(folder.home)
        _make_private(folder.data)
        if Path(folder.socket).parent != folder.home:
            _make_socket_directory(folder)
    except OSError as error:
        raise unusable(folder.home, error) from None
    if folder.home not in _logged_folders:
        _logged_folders.add(folder.home)
        logger.info("embedded server: using the folder %s", folder.home)
    return folder


def unusable(home: Path, error: OSError) -> EmbeddedServerError:
    """Convert a file system error into an `EmbeddedServerError` with advice."""
    where = error.filename if error.filename is not None else home
    if error.errno in (errno.ENOLCK, errno.ENOTSUP):
        advice = "its file system does not support file locks; use a folder on a local disk"
    elif error.errno in (errno.ENOTDIR, errno.EEXIST):
        advice = "that path is a file, not a folder; move the file away"
    elif error.errno in (errno.EMFILE, errno.ENFILE):
        advice = "close some files, or raise the limit (ulimit -n)"
    elif error.errno in (errno.ENOSPC, errno.EDQUOT):
        advice = "free some disk space"
    else:
        advice = "make the folder writable for this user"
    return EmbeddedServerError(
        f"embedded server: cannot use the folder {home}: {error.strerror}: {where}; {advice}, or set {HOME_VARIABLE}"
    )


def _make_private(path: Path) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.mkdir(0o700)
    except FileExistsError:
        pass
    else:
        if path.name == FOLDER_NAME:
            (path / ".gitignore").write_text("*\n", encoding="utf-8")
    found = path.stat()
    if not stat.S_ISDIR(found.st_mode):
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(path))
    if found.st_uid != os.geteuid():
        raise EmbeddedServerError(
            f"embedded server: the folder {path} belongs to user {found.st_uid}, but this process runs as user "
            f"{os.geteuid()}; run it as the folder's owner, or set {HOME_VARIABLE} to a folder of your own"
        )
    if found.st_mode & 0o077 and path.name == FOLDER_NAME:
        path.chmod(0o700)
    elif found.st_mode & 0o022:
        raise EmbeddedServerError(
            f"embedded server: other users can write to the folder {path} (mode {stat.S_IMODE(found.st_mode):o}); run "
            f"`chmod go-w {shlex.quote(str(path))}`, or set {HOME_VARIABLE} to another folder"
        )
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))


def _make_socket_directory(folder: Folder) -> None:
    """Create a private directory for the socket, for when the folder's own path is too long."""
    directory = Path(folder.socket).parent
    try:
        directory.mkdir(0o700)
    except FileExistsError:
        pass
    except OSError as error:
        raise EmbeddedServerError(
            f"embedded server: the path of {folder.home} is too long for a socket (the limit is {SOCKET_LIMIT} "
            f"bytes), and the fallback directory {directory} could not be created: {error.strerror}; set "
            f"{HOME_VARIABLE} to a folder with a shorter path"
        ) from None
    found = directory.lstat()
    private = stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077
    if not private:
        raise EmbeddedServerError(
            f"embedded server: the path of {folder.home} is too long for a socket (the limit is {SOCKET_LIMIT} "
            f"bytes), and the fallback {directory} is not a directory private to this user (mode 700); set "
            f"{HOME_VARIABLE} to a folder with a shorter path"
        )
