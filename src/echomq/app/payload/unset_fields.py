"""Preserves what JSON lacks: a pydantic model's `model_fields_set`, and an array's dtype (`unset` in protocol §13).

A model's JSON has all of its fields, so that defaults such as a new UUID arrive too. Validating it marks every field as
set. So the sender lists the fields that it did not set, and the receiver unmarks them.

Dtypes are in the same list, where 0.12 ignores them because it finds no model at their paths.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Set
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache, reduce
from importlib import import_module
from operator import getitem
from types import UnionType
from typing import Any, Final, NamedTuple, TypeAlias, Union, cast, get_args, get_origin
from uuid import UUID

import msgspec

from echomq.app.payload.arrays import is_numeric_array, needs_dtype
from echomq.app.payload.json_values import field_names, is_equal, is_model

Path: TypeAlias = tuple[int | str, ...]
"""The location of a value in a call: the argument's position or keyword, then the indexes and keys within its JSON."""

Unset: TypeAlias = list[tuple[Path, list[str]]]
"""The path of each model that has unset fields, with their JSON keys, and the path of each array, with its dtype."""

DTYPE: Final = "dtype:"
"""The start of an array's only key in `Unset`. The name of its dtype follows."""
_SET: Final = "set:"
"""Precedes the key of a field that is set, but that the receiver may not find in the JSON."""

EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple)
"""The default factories that are known to return an equal value in every process."""

_LEAVES: Final = frozenset({str, int, float, bool, type(None)})
_SCALARS: Final = (*_LEAVES, bytes, date, datetime, Decimal, UUID)


class _Layout(NamedTuple):
    """What a model's class determines about its JSON."""

    keys: dict[str, str]
    """The JSON key of each serialized field, by the field's name."""
    nested: list[tuple[str, str]]
    """The name and key of each of those fields whose annotation allows a model in it."""
    is_root: bool
    defaults: list[tuple[str, str, Any]]
    """The name, key and default of each field that the model may omit, or write under a key that it doesn't read."""


def find_unset(args: Iterable[object], kwargs: Mapping[str, object]) -> Unset:
    """Return the unset fields of all models in a call."""
    found: Unset = []
    for path, model in models_in([*enumerate(args), *kwargs.items()]).items():
        keys = _unset_keys(model.__class__, *model.model_fields_set)
        for name, key, default in cast("_Layout", _layout(model.__class__)).defaults:
            if name in model.model_fields_set and is_equal(model.__dict__.get(name), default):
                keys = [*keys, _SET + key]
        if keys:
            found.append((path, keys))
    return found


def find_dtypes(parts: Iterable[tuple[int | str, Any]], path: Path = ()) -> Unset:
    """Return the dtypes of the arrays in these (index or key, value) pairs. A model reads its arrays itself."""
    found: Unset = []
    for step, part in parts:
        kind: Any = type(part)  # pyright: ignore[reportUnknownVariableType]
        if kind in _LEAVES or issubclass(kind, Set) or is_model(kind):
            continue
        if not is_numeric_array(part):
            found += find_dtypes(parts_of(part), (*path, step))
        elif needs_dtype(part):
            found.append(((*path, step), [DTYPE + part.dtype.name]))
    return found


def dtypes_by_list(arguments: Iterable[tuple[int | str, object]], unset: Unset) -> dict[int, str]:
    """Return the dtypes in `unset`, by the `id()` of each array's list in the arguments' parsed JSON."""
    found, by_place = dict[int, str](), dict(arguments)
    for path, keys in unset:
        if keys and keys[0].startswith(DTYPE):
            with suppress(LookupError, TypeError):  # the array's container has another shape in JSON
                if isinstance(part := reduce(getitem, path, cast("Any", by_place)), list):
                    found[id(cast("object", part))] = keys[0].removeprefix(DTYPE)
    return found


@lru_cache(maxsize=1_024)
def _unset_keys(kind: type, *given: str) -> list[str]:
    """Return the JSON keys of a model's fields other than those `given`. Callers share the list."""
    return [key for name, key in _keys(kind).items() if name not in given]


def restore_unset(arguments: Iterable[tuple[int | str, object]], unset: Unset) -> None:
    """Mark the model fields listed in `unset` as not set again, after the arguments were decoded.

    `arguments` holds (position or keyword as sent, value) pairs.
    """
    models = models_in(arguments)
    for path, keys in unset:
        if (model := models.get(path)) is not None:
            unset_names, set_names = _names(model.__class__, *keys)
            model.model_fields_set.difference_update(unset_names)
            if set_names:
                model.model_fields_set.update(set_names)


@lru_cache(maxsize=1_024)
def _names(kind: type, *keys: str) -> tuple[list[str], list[str]]:
    """Return the names of a model's fields that these keys list as unset, and of those that they list as set."""
    fields = _keys(kind).items()
    return [name for name, key in fields if key in keys], [name for name, key in fields if _SET + key in keys]


def parts_of(value: Any) -> Iterable[tuple[int | str, Any]]:
    """Return the items of a container or record, each with its JSON index or key. A root model's only key is `root`."""
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    if layout := _layout(kind):
        # Read `__dict__`, because accessing a deprecated field as an attribute would emit a warning.
        fields: dict[str, object] = getattr(value, "__dict__", {})
        extra: dict[str, object] = getattr(value, "model_extra", None) or {}
        return [*((key, fields.get(name)) for name, key in layout.keys.items()), *extra.items()]
    if issubclass(kind, list | tuple | deque):
        return enumerate[object](value)
    if issubclass(kind, Mapping):
        return [(str(key.value if isinstance(key, Enum) else key), item) for key, item in value.items()]
    if issubclass(kind, Set):
        return enumerate(sorted(value, key=_sort_key))  # a set's order differs between processes
    if issubclass(kind, msgspec.Struct):  # not by attribute, because reading `Success.result` may raise
        return zip(kind.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True)
    return [(name, getattr(value, name, None)) for name in field_names(value) or ()]


def without_root(value: Any) -> Any:
    """Return what a root model wraps, since JSON has only that. Any other value is returned as it is."""
    return without_root(value.root) if getattr(value.__class__, "__pydantic_root_model__", False) else value


def models_in(parts: Iterable[tuple[int | str, object]]) -> dict[Path, Any]:
    """Return the models at any depth in these (index or key, value) pairs, by their paths."""
    found: dict[Path, Any] = {}
    for step, part in parts:
        if type(part) not in _LEAVES:
            _collect(part, (step,), found)
    return found


def _collect(value: Any, path: Path, found: dict[Path, Any]) -> None:
    """Add the models in `value` to `found`. This runs for every model and container, so it avoids generators."""
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    parts: Iterable[tuple[int | str, Any]]
    if kind is list:
        parts = enumerate(cast("list[Any]", value))
    elif (layout := _layout(kind)) is None or not layout.keys:
        parts = parts_of(value)
    elif layout.is_root:
        found[path] = value
        # If a root model wraps another model, both have this path, so the inner model replaces the root model.
        _collect(without_root(value), path, found)
        return
    else:
        found[path] = value
        for name, key in layout.nested:
            if type(part := value.__dict__.get(name)) not in _LEAVES:
                _collect(part, (*path, key), found)
        if not (extra := getattr(value, "__pydantic_extra__", None)):
            return
        parts = extra.items()
    for step, part in parts:
        if type(part) not in _LEAVES:
            _collect(part, (*path, step), found)


@lru_cache(maxsize=1_024)
def _layout(kind: Any) -> _Layout | None:
    """Return the layout of a model's class, or None for any other class."""
    if not is_model(kind):
        return None
    keys = _keys(kind)
    nested = [(name, key) for name, key in keys.items() if not _is_flat(kind.model_fields[name].annotation)]
    fields = [(name, key, kind.model_fields[name]) for name, key in keys.items()]
    defaults = [(name, key, _default(field)) for name, key, field in fields if _may_not_arrive(kind, field)]
    return _Layout(keys, nested, getattr(kind, "__pydantic_root_model__", False), defaults)


def _default(field: Any) -> object:
    """Return a field's default. A generated one is unknown, since calling its factory could have an effect."""
    is_empty = field.default_factory in EMPTY_FACTORIES
    return field.default_factory() if is_empty else field.default


def _may_not_arrive(kind: Any, field: Any) -> bool:
    """Whether a model may omit this field from its JSON, or not read it from there."""
    is_one_way = field.validation_alias != field.serialization_alias
    return bool(is_one_way or getattr(field, "exclude_if", None) or kind.__pydantic_decorators__.model_serializers)


def _keys(kind: Any) -> dict[str, str]:
    """Map the name of each of a model's serialized fields to its key in JSON."""
    # `is_model` also accepts classes that only resemble pydantic models, and may lack this attribute.
    fields: dict[str, Any] = getattr(kind, "model_fields", {})
    return {name: field.serialization_alias or name for name, field in fields.items() if not field.exclude}


def _is_flat(annotation: Any) -> bool:
    """Whether an annotation names only scalars and containers of them. If unsure, return False."""
    if get_origin(annotation) in (list, set, frozenset, dict, Union, UnionType) and get_args(annotation):
        return all(map(_is_flat, get_args(annotation)))
    return annotation in _SCALARS


def _sort_key(value: object) -> bytes:
    """Return bytes that are the same for a value and for its decoded copy in another process."""
    if keys := [_sort_key(part) for _, part in parts_of(value)]:
        return b"[%b]" % b",".join(keys)
    return bytes(import_module("pydantic_core").to_json(value, bytes_mode="base64", serialize_unknown=True))
