"""Takes a type apart: an alias's target, a union's members and a class's fields."""

from __future__ import annotations

import sys
from dataclasses import is_dataclass
from types import SimpleNamespace, UnionType
from typing import Annotated, Any, ClassVar, Final, TypeVar, Union, get_args, get_origin, get_type_hints

from echomq.app.payload.json_values import is_model

_MARKS_OF_FIELDS: Final = (
    "__dataclass_fields__",
    "__required_keys__",
    "__struct_fields__",
    "__attrs_attrs__",
    "_fields",
)


def origin_of(annotation: Any) -> Any:
    """Return `Box` for both `Box` and `Box[int]`."""
    return get_origin(annotation) or annotation


def alias_target(annotation: Any) -> Any:
    """Return the type that a `type` alias or a `NewType` stands for, or None for any other annotation."""
    alias = origin_of(annotation)
    if (target := getattr(alias, "__value__", None)) is None:
        return getattr(alias, "__supertype__", None)
    names = getattr(sys.modules.get(alias.__module__), "__dict__", {})
    holder = SimpleNamespace(__annotations__={"target": target})  # the target may contain names in quotes
    target = get_type_hints(holder, names, {alias.__name__: alias}, include_extras=True)["target"]
    return _with_arguments(target, annotation)


def union_members(annotation: Any) -> list[Any]:
    """Return a union's members, without aliases and metadata. Any other type is its own only member."""
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        return [member for part in parts for member in union_members(part)]
    inner = parts[0] if origin is Annotated else alias_target(annotation)
    return [annotation] if inner is None else union_members(inner)


def has_fields(kind: Any) -> bool:
    """Whether `kind` is a class that msgspec reads field by field."""
    is_class = issubclass(type(kind), type)  # `isinstance` would evaluate a proxy
    return is_class and not is_model(kind) and any(hasattr(kind, mark) for mark in _MARKS_OF_FIELDS)


def field_types(annotation: Any) -> dict[str, Any]:
    """Return the fields of a class that msgspec reads field by field. For any other type, return none."""
    kind = origin_of(annotation)
    if not has_fields(kind):
        return {}
    hints = get_type_hints(kind, include_extras=True)
    if is_dataclass(kind):
        hints = {name: hints[name] for name in kind.__dataclass_fields__}
    return {name: _with_arguments(hint, annotation) for name, hint in hints.items() if origin_of(hint) is not ClassVar}


def _with_arguments(hint: Any, generic: Any) -> Any:
    """Replace the type variables in `hint` with the arguments of `generic`, such as `int` for `Box[int]`."""
    given = dict[Any, Any](zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False))
    if isinstance(hint, TypeVar):
        return given.get(hint, hint)
    variables = getattr(hint, "__parameters__", ()) if given else ()
    return hint[tuple(given.get(variable, variable) for variable in variables)] if variables else hint
