"""Keeps a worker's processes in one release, while deploys move a symbolic link such as `current` to the next.

At its start, a worker or supervisor replaces the links in its paths with their targets, so later imports and child
processes stay in its release. On SIGHUP, a supervisor follows the links again, for the children that it starts from
then on. It remains in its own release.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final, cast

from echomq.helpers.loaded_modules import globals_of

_VARIABLES: Final = ("PATH", "PWD", "PYTHONPATH", "VIRTUAL_ENV")
"""The environment variables that may lead a subprocess into a release."""
_PRINT_PATH: Final = "import os, sys; sys.stdout.buffer.write(os.fsencode('\\0'.join(['', *sys.path])))"
_START_S: Final = 30.0

_links: Final[dict[str, str]] = {}
"""The links by their targets at the start. A link inside a release is named through the release's own link."""


@dataclass(frozen=True, slots=True)
class Release:
    """Where a child process finds its code. By default, that is where this process does."""

    moves: Mapping[str, str] = frozendict()
    """For each of this process's folders that has been replaced, the new folder."""
    search_path: tuple[str, ...] = ()
    """The `sys.path` of the new release's Python, to which its packages may have added folders."""

    def locate(self, path: str | Path) -> str:
        """Return the path in this release that corresponds to one of this process's."""
        return _replace_folder(self.moves, _resolved(os.fspath(path)))

    def environment(self) -> dict[str, str]:
        """Return the environment for a child."""
        return {**os.environ, **_variables(self.locate)}


@cache
def keep_release() -> None:
    """Resolve the links in this process's paths, once."""
    _find_links()
    if not _links:
        return
    packages: list[Any] = [globals_of(module).get("__path__") for module in sys.modules.copy().values()]
    for paths in (sys.path, *packages):
        if type(paths) is list:  # a namespace package follows `sys.path` by itself
            paths[:] = [_resolved(path) if isinstance(path, str) else path for path in cast("list[Any]", paths)]
    sys.executable = _resolved(sys.executable)
    if script := getattr(main := sys.modules["__main__"], "__file__", None):  # children import the script again
        main.__file__ = _resolved(script)
    os.environ.update(_variables(_resolved))


def own_command() -> list[str]:
    """Return the command line that runs this program again, in the same release."""
    script = os.path.abspath(sys.argv[0])  # noqa: PTH100  (it keeps the links)
    pinned = {sys.argv[0]: _resolved(script)} if Path(script).exists() and _resolved(script) != script else {}
    return [sys.executable, *(pinned.get(word, word) for word in sys.orig_argv[1:])]


def follow_links(folder: Path | None) -> Release:
    """Return the release that the links lead to now.

    Raises `OSError` or `SubprocessError` if its Python doesn't run in the folder that replaces `folder`.
    """
    now = {target: os.path.realpath(link) for target, link in _links.items()}
    if all(old == new for old, new in now.items()):
        return Release()
    release = Release(now)
    command = [release.locate(sys.executable), "-P", "-c", _PRINT_PATH]
    cwd, env = folder and release.locate(folder), release.environment()
    printed = subprocess.check_output(command, stdin=subprocess.DEVNULL, cwd=cwd, env=env, timeout=_START_S)
    return Release(now, tuple(os.fsdecode(printed).split("\0")[1:]))


def _find_links() -> None:
    """Find the links to folders through which this process was started, or finds modules."""
    here = "/"
    with suppress(OSError):  # the working directory or `PWD` is gone
        here = os.getcwd()  # noqa: PTH109
        if Path(named_by_shell := os.environ.get("PWD", here)).samefile(here):
            here = named_by_shell  # unlike the working directory, that has the links
    # A virtual environment's Python follows the links to its installation by itself, so its standard library must too.
    folders = [each for each in cast("list[Any]", sys.path) if not Path(str(each)).is_relative_to(sys.base_prefix)]
    for path in map(str, (here, *sys.argv[:1], sys.executable, *folders)):
        named = Path(_replace_folder(_links, os.path.abspath(Path(here, path))))  # noqa: PTH100  (it keeps the links)
        for folder in reversed((named, *named.parents)):
            if folder.is_symlink() and folder.is_dir():
                _links.setdefault(str(folder.resolve()), str(folder))


def _resolved(path: str) -> str:
    """Replace the links in `path` with the targets that they had at the start."""
    return _replace_folder({link: target for target, link in _links.items()}, _replace_folder(_links, path))


def _variables(locate: Callable[[str], str]) -> dict[str, str]:
    values = {name: os.environ[name].split(os.pathsep) for name in _VARIABLES if name in os.environ}
    return {name: os.pathsep.join(map(locate, paths)) for name, paths in values.items()}


def _replace_folder(folders: Mapping[str, str], path: str) -> str:
    """Replace the longest of `folders` that `path` begins with."""
    old = max((each for each in folders if f"{path}{os.sep}".startswith(f"{each}{os.sep}")), key=len, default=None)
    return path if old is None else folders[old] + path.removeprefix(old)
