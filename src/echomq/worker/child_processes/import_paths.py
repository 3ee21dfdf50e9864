"""Tells a child process where its parent has found the modules that they share.

The child adopts its parent's `sys.path` from the first message. To read that message, it needs the standard library,
EchoMQ and msgspec, which its own `sys.path` may lack, as under pex, or find elsewhere, as after `python -E`.
"""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from echomq.worker.child_processes.release import Release

STANDARD_LIBRARY: Final = str(Path(pickle.__file__).parent)
ECHOMQ_FOLDER: Final = str(Path(__file__).parents[3])

_LIBRARIES: Final = ("typing_extensions", "msgspec")
"""The libraries that a child imports before its first message, in order. msgspec imports the other if it exists."""


def library_folders() -> dict[str, str]:
    """Return the folder from which this process has imported each of `_LIBRARIES`."""
    files = {name: Path(file) for name in _LIBRARIES if (file := getattr(sys.modules.get(name), "__file__", None))}
    return {name: str(file.parents[1 if file.stem == "__init__" else 0]) for name, file in files.items()}


def path_for_child(last_folders: Sequence[Path], release: Release) -> list[bytes]:
    """Return `sys.path` for the first message, followed by those of `last_folders` that it lacks."""
    entries: list[object] = [*sys.path]
    path = [release.locate(entry) for entry in entries if isinstance(entry, str)]  # imports ignore other entries
    last = (*release.search_path, *map(release.locate, last_folders))
    path += [folder for folder in dict.fromkeys(last) if folder not in path]
    return [os.fsencode(entry) for entry in path]  # msgpack takes neither a subclass of `str` nor invalid UTF-8
