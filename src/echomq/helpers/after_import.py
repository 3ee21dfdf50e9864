"""Calls a function once a module has been imported, without causing that import."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from functools import partial
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any


def after_import(names: Iterable[str], then: Callable[[ModuleType], None]) -> None:
    """Call `then` with each of these modules: now if it is loaded, and otherwise right after its code has run."""
    awaited = set[str]()
    for name in names:
        if (module := sys.modules.get(name)) is None:
            awaited.add(name)
        else:
            then(module)
    if awaited:
        sys.meta_path.insert(0, _Finder(awaited, then))


class _Finder:
    """Lets Python's other finders find the `awaited` modules, and wraps their loaders."""

    def __init__(self, awaited: set[str], then: Callable[[ModuleType], None]) -> None:
        self._awaited = awaited
        self._then = then

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> ModuleSpec | None:  # noqa: ARG002
        if fullname not in self._awaited:
            return None
        self._awaited.remove(fullname)
        try:
            spec: Any = find_spec(fullname)
        finally:
            self._awaited.add(fullname)  # a search need not be followed by an import
        if spec is None or spec.loader is None:
            return None
        spec.loader = _Loader(spec.loader, partial(self._on_import, fullname))
        return spec  # type: ignore[no-any-return]

    def _on_import(self, name: str, module: ModuleType) -> None:
        self._awaited.discard(name)
        if not self._awaited:
            sys.meta_path[:] = [finder for finder in sys.meta_path if finder is not self]
        self._then(module)


class _Loader:
    def __init__(self, loader: Any, then: Callable[[ModuleType], None]) -> None:
        self._loader = loader
        self._then = then

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._then(module)
