"""Default job names, which must come out the same in the sender and in the worker."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Final

from echomq.identity.errors import InvalidInputError

_SCRIPT: Final = ("__main__", "__mp_main__")
"""The module names of the main script. A worker imports the same file under its real name."""
MODULE: Final = re.compile(r"\w[\w -]*(\.\w[\w -]*)*")
"""Matches a module name. It allows more than `import` does: `run-worker` and `2024_jobs` are modules too."""


def check_module(name: str) -> str:
    """Return `name` if it is a valid module name, or else raise `InvalidInputError`."""
    if not isinstance(name, str) or not MODULE.fullmatch(name) or name.endswith(".py"):
        raise InvalidInputError(f"{name!r:.200} is not a module name: use a dotted path, as in 'shop.mail'")
    return name


def module_of(function: Callable[..., object]) -> str:
    """Return the name under which a worker would import a function's module."""
    module = str(getattr(function, "__module__", None) or "__main__")
    return script_module(sys.modules.get(module)) or "__main__" if module in _SCRIPT else module


def job_name(function: Callable[..., object]) -> str:
    """Return a job's default name: `module.function`."""
    # Use `__qualname__`, so that nested functions with the same name get different job names.
    return f"{module_of(function)}.{getattr(function, '__qualname__', '')}"


def names_by_path(function: Callable[..., object]) -> list[str]:
    """Return the default job names that mean this function if another of its parent folders is on `sys.path`."""
    file = getattr(sys.modules.get(getattr(function, "__module__", "")), "__file__", None)
    if not isinstance(file, str):
        return []
    script = Path(file).absolute()
    module = script.parent if script.stem == "__init__" else script
    dotted = (_dotted(module, folder) for folder in module.parents)
    names, own = (f"{path}.{getattr(function, '__qualname__', '')}" for path in dotted if path), job_name(function)
    return [name for name in names if may_mean(name, own)]


def may_mean(sent: str, own: str) -> bool:
    """Whether the name `sent` can be another import path of the job `own`: with more folders in front, or no `src`.

    Any other shorter name can belong to another module, as `tasks.send` does beside `billing.tasks.send`. The same rule
    is in `find_capable_worker.lua`.
    """
    own = own.removeprefix("src.")
    return "." in own and f".{sent}".endswith(f".{own}")


def script_module(main: ModuleType | None) -> str | None:
    """Return the module name under which a worker would import the main script.

    `python -m pkg.tasks` provides the name. For `python pkg/tasks.py`, it is the script's path relative to a folder on
    `sys.path` other than the script's own, or else relative to the current folder, or else the file's stem.
    """
    spec = getattr(main, "__spec__", None)
    if spec is not None:
        return str(spec.name)
    file = getattr(main, "__file__", None)
    if not isinstance(file, str):
        return None
    script = Path(file).resolve()
    folders = [Path(entry).resolve() for entry in sys.path if entry]
    importable = [folder for folder in folders if folder in script.parents and folder != script.parent]
    for folder in sorted(importable, key=lambda path: len(path.parts), reverse=True):
        if dotted := _dotted(script, folder):
            return dotted
    return _dotted(script, Path.cwd()) or script.stem


def _dotted(script: Path, folder: Path) -> str | None:
    if folder not in script.parents:
        return None
    parts = script.relative_to(folder).with_suffix("").parts
    return ".".join(parts) if all(part.isidentifier() for part in parts) else None
