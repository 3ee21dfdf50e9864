"""List the files that the demo hashes."""

from __future__ import annotations

import os
import stat
import sysconfig
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from echomq.helpers.text import printable

SKIPPED_FOLDERS = frozenset({"site-packages", "__pycache__"})
"""Folders skipped in the standard library: they hold third-party code, or change as Python runs."""


@dataclass(frozen=True, slots=True)
class ListedFile:
    """A regular file as it was when it was listed; `path` carries undecodable bytes as surrogates."""

    path: str
    size: int
    mtime_ns: int


@dataclass(slots=True)
class Listing:
    """The files under `root`, and a record of what was skipped."""

    root: str
    files: list[ListedFile] = field(default_factory=list)
    links: int = 0
    special: int = 0
    """The number of pipes, sockets and devices that were skipped."""
    left_out: list[str] = field(default_factory=list)
    """Folders that were skipped because they hold the embedded server's data."""
    unreadable: list[str] = field(default_factory=list)
    """Folders and files that could not be read, each with the reason."""

    @property
    def size(self) -> int:
        """The total size in bytes."""
        return sum(found.size for found in self.files)


def default_folder() -> Path:
    return Path(sysconfig.get_path("stdlib"))


def printable_path(path: str) -> str:
    """Escape a path so that it fits on one line and is safe for terminals and JSON."""
    return printable(os.fsencode(path).decode("utf-8", "backslashreplace"))


def list_files(
    root: str | os.PathLike[str], *, without: frozenset[str] = frozenset(), own: Iterable[str] = ()
) -> Listing:
    """List the regular files under `root` in a stable order, without following links.

    Folders named in `without` are skipped silently. Folders whose real paths are in `own` are skipped and recorded in
    the listing. Raises `OSError` if `root` itself cannot be listed.
    """
    listing = Listing(os.path.realpath(root))
    kept_out = frozenset(own)
    with os.scandir(listing.root):
        pass  # the user chose this folder, so an error here is raised, not just recorded
    folders = [listing.root]
    while folders:
        folder = folders.pop()
        if folder in kept_out:
            listing.left_out.append(folder)
            continue
        try:
            with os.scandir(folder) as entries:
                found = sorted(entries, key=lambda entry: entry.name)
        except OSError as error:
            listing.unreadable.append(f"{printable_path(folder)}: {error.strerror}")
            continue
        below = [entry.path for entry in found if not _add_entry(entry, listing) and entry.name not in without]
        folders += reversed(below)
    return listing


def _add_entry(entry: os.DirEntry[str], listing: Listing) -> bool:
    """Add an entry to the listing. Return False if it is a folder to descend into."""
    try:
        status = entry.stat(follow_symlinks=False)
    except OSError as error:
        listing.unreadable.append(f"{printable_path(entry.path)}: {error.strerror}")
        return True
    if stat.S_ISDIR(status.st_mode):
        return False
    if stat.S_ISREG(status.st_mode):
        listing.files.append(ListedFile(entry.path, status.st_size, status.st_mtime_ns))
    elif stat.S_ISLNK(status.st_mode):
        listing.links += 1
    else:
        listing.special += 1
    return True
