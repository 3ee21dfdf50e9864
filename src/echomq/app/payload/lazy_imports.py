"""Reads a function's signature and annotations without starting the `lazy` imports that they name.

Such an import may be there to break a cycle, or to keep a worker's packages out of a process that only sends. The
`inspect` and `annotationlib` modules evaluate all annotations of a function in each of their formats.
"""

from __future__ import annotations

import inspect
import re
import sys
from annotationlib import Format, call_annotate_function, get_annotations
from collections.abc import Callable, Iterable
from functools import partial
from types import FunctionType, LazyImportType, MethodType, ModuleType
from typing import Any, TypeAliasType, cast

from echomq.app.payload.type_parts import has_fields


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, for the parameters' names, kinds and defaults. It evaluates no annotation."""
    return inspect.signature(_bare(function, follow_wrapped=follow_wrapped), annotation_format=Format.FORWARDREF)


def _bare(function: Any, *, follow_wrapped: bool) -> Any:
    """Return a callable with the same parameters as `function`, but without annotations."""
    bare = partial(_bare, follow_wrapped=follow_wrapped)
    if isinstance(function, MethodType):
        return MethodType(bare(function.__func__), function.__self__)
    if getattr(function, "__signature__", None) is not None:
        return function
    if follow_wrapped and hasattr(function, "__wrapped__") and not isinstance(function, type):
        return bare(function.__wrapped__)
    if isinstance(function, FunctionType):
        return FunctionType(
            function.__code__, {}, None, function.__defaults__, function.__closure__, function.__kwdefaults__
        )
    if isinstance(function, partial):
        return partial(bare(function.func), *function.args, **function.keywords)
    method = inspect.getattr_static(function, "__init__") if isinstance(function, type) else type(function).__call__
    return MethodType(bare(method), function) if isinstance(method, FunctionType) else function


def raw_annotations(function: Callable[..., object]) -> dict[str, Any]:
    """Return a function's annotations, with a `ForwardRef` where a name is undefined or a lazy import has not run."""
    annotate = getattr(function, "__annotate__", None)
    if isinstance(annotate, FunctionType) and _is_any_lazy(map(annotate.__globals__.get, annotate.__code__.co_names)):
        without_globals = FunctionType(annotate.__code__, {}, closure=annotate.__closure__)
        return call_annotate_function(without_globals, Format.FORWARDREF, owner=function)
    return get_annotations(function, format=Format.FORWARDREF)


def may_start_lazy_import(function: Callable[..., object]) -> bool:
    """Whether evaluating a function's annotations may start a lazy import.

    That is so if they name one, or an alias or a class with fields from a module that has one.
    """
    annotate = getattr(inspect.unwrap(function), "__annotate__", None)
    if not isinstance(annotate, FunctionType):
        return False
    code = annotate.__code__
    names = {*code.co_names, *re.findall(r"\w+", repr(code.co_consts))}  # an annotation in quotes is a constant
    namespaces: list[dict[str, Any]] = [annotate.__globals__]
    for namespace in namespaces:
        for value in (namespace[name] for name in names if name in namespace):
            kind = type(cast("object", value))  # `isinstance` would evaluate a proxy, such as Django's lazy objects
            if kind is LazyImportType:
                return True
            if kind is ModuleType and all(vars(value) is not known for known in namespaces):
                namespaces.append(value.__dict__)
            elif (kind is TypeAliasType or has_fields(value)) and _has_lazy_import(value.__module__):
                return True
    return False


def _has_lazy_import(module: str) -> bool:
    return _is_any_lazy(list(getattr(sys.modules.get(module), "__dict__", {}).values()))


def _is_any_lazy(values: Iterable[object]) -> bool:
    return LazyImportType in map(type, values)
