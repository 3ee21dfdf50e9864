"""An append-only file with one line for each run of a demo job.

Unlike the queue, it shows how many times each file was hashed, even if a worker died along the way.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from enum import Enum
from pathlib import Path

import msgspec


class RecordKind(Enum):
    """The outcome of a demo job's run.

    `HASHED`, `RAN`, `GONE` and `UNREADABLE` are final: each file should get exactly one record of these kinds.
    """

    HASHED = "hashed"
    RAN = "ran"
    """The job had no file to hash, because the folder has too few."""
    GONE = "gone"
    UNREADABLE = "unreadable"
    FAILED = "failed"
    SNOOZED = "snoozed"
    TICK = "tick"

    @property
    def final(self) -> bool:
        """Whether the job is done with its file."""
        return self in (RecordKind.HASHED, RecordKind.RAN, RecordKind.GONE, RecordKind.UNREADABLE)


class RunRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """One run of a demo job.

    `target` is the path of the job's file, encoded by `path_as_text`. If the job has no file, it is a placeholder name
    without `/`.
    """

    kind: RecordKind
    target: str
    start_ms: int
    """When the job's code began, on this host's clock."""
    due_ms: int = 0
    """When the job was due, on this host's clock; 0 if it was not scheduled."""
    sha256: str = ""
    size: int = 0
    mtime_ns: int = 0
    error: str = ""


def path_as_text(path: str) -> str:
    """Encode a path, whatever bytes it contains, as text that is valid in JSON."""
    return os.fsencode(path).decode("latin-1")


def path_of(target: str) -> str:
    """Reverse `path_as_text`."""
    return os.fsdecode(target.encode("latin-1"))


def hash_once(target: str, start_ms: int, due_ms: int = 0) -> RunRecord:
    """Hash one file. Read errors are returned in the record, not raised."""
    try:
        # The file may have been replaced: do not block on a pipe or follow a link.
        handle = os.open(path_of(target), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            status = os.fstat(handle)
            if not stat.S_ISREG(status.st_mode):
                return RunRecord(RecordKind.GONE, target, start_ms, due_ms, error="no longer a regular file")
            with os.fdopen(handle, "rb", buffering=0, closefd=False) as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
        finally:
            os.close(handle)
    except OSError as error:
        gone = error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO)
        kind = RecordKind.GONE if gone else RecordKind.UNREADABLE
        return RunRecord(kind, target, start_ms, due_ms, error=error.strerror or type(error).__name__)
    return RunRecord(
        RecordKind.HASHED, target, start_ms, due_ms, digest, size=status.st_size, mtime_ns=status.st_mtime_ns
    )


class RecordWriter:
    """Appends records, each in one write, so that threads and processes may share the file."""

    def __init__(self, path: Path) -> None:
        self._handle = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def write(self, record: RunRecord) -> None:
        """Append a record, raising `OSError` on a short write."""
        line = msgspec.json.encode(record) + b"\n"
        if os.write(self._handle, line) != len(line):
            raise OSError(errno.ENOSPC, "could not write a complete record to the demo's record file")

    def close(self) -> None:
        os.close(self._handle)


class RecordReader:
    """Reads records while they are being written."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("rb")
        self._rest = b""

    def new(self) -> Iterator[RunRecord]:
        """Yield the records written since the last call."""
        lines = (self._rest + self._file.read()).split(b"\n")
        self._rest = lines.pop()
        for line in lines:
            yield msgspec.json.decode(line, type=RunRecord)

    def close(self) -> None:
        self._file.close()
