"""Resolves one annotation of a function, whatever the others name."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, get_type_hints


def annotation_of(function: Callable[..., object], name: str, *, default: object) -> Any:
    """Return the type of a parameter or of "return", or `default` if it has none. Raises what evaluating it raises."""
    inner = inspect.unwrap(function)
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        # Reading `__annotations__` would evaluate them all, also names that only a type checker imports.
        raw = dict(get_annotations(inner, format=Format.FORWARDREF))
    else:
        raw = dict(getattr(inner, "__annotations__", {}))
    if name not in raw:
        return default
    alone = SimpleNamespace(__annotations__={name: raw[name]})
    return get_type_hints(alone, globalns=getattr(inner, "__globals__", {}), include_extras=True)[name]
