"""Finds out whether the program uses a library, without importing that library."""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib.machinery import ModuleSpec
from typing import Any


def loaded(name: str, *needed: str) -> Any:
    """Return the module of this name if the program has imported it, or else None.

    `sys.modules` may hold any object, such as a test's stub for a heavy library. Only an imported module counts.
    Another thread may still be importing it, so it also counts only once it has all the `needed` attributes.
    """
    if (module := sys.modules.get(name)) is None:
        return None
    try:
        is_ready = isinstance(module.__spec__, ModuleSpec) and all(hasattr(module, each) for each in needed)
    except Exception:  # noqa: BLE001  (a stub or a lazy module may raise anything)
        return None
    return module if is_ready else None


def globals_of(module: object) -> dict[str, Any]:
    """Return a copy of the globals of an entry of `sys.modules`, which may be any object."""
    with suppress(Exception):
        return dict(object.__getattribute__(module, "__dict__"))  # `vars` would make a lazy module load itself
    return {}
