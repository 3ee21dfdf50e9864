"""Preserves `model_fields_set` of the pydantic models among a job's arguments (`unset` in protocol §13).

A model's JSON has all of its fields, so that defaults such as a new UUID arrive too. Validating it marks every field as
set. So the envelope lists the fields that the sender did not set, and the worker unmarks them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from enum import Enum
from importlib import import_module
from typing import Any, Final, TypeAlias

from echomq.app.payload.json_values import field_names, is_model

Path: TypeAlias = tuple[int | str, ...]
"""The location of a value in a call: the argument's position or keyword, then the indexes and keys within its JSON."""

Unset: TypeAlias = list[tuple[Path, list[str]]]
"""For each model that has unset fields, its path and the JSON keys of those fields."""

_LEAVES: Final = frozenset({str, int, float, bool, type(None)})


def find_unset(args: Iterable[object], kwargs: Mapping[str, object]) -> Unset:
    """Return the unset fields of all models in a call."""
    found: Unset = []
    for path, model in _models([*enumerate(args), *kwargs.items()], ()):
        if keys := [key for name, key in _keys(model).items() if name not in model.model_fields_set]:
            found.append((path, keys))
    return found


def restore_unset(arguments: Iterable[tuple[int | str, object]], unset: Unset) -> None:
    """Mark the model fields listed in `unset` as not set again, after the arguments were decoded.

    `arguments` holds (position or keyword as sent, value) pairs.
    """
    by_path = dict(unset)
    for path, model in _models(arguments, ()):
        if keys := by_path.get(path):
            model.model_fields_set.difference_update(name for name, key in _keys(model).items() if key in keys)


def parts_of(value: Any) -> Iterable[tuple[int | str, Any]]:
    """Return the items of a container or record, each with its JSON index or key. A root model's only key is `root`."""
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    if is_model(kind):
        # Read `__dict__`, because accessing a deprecated field as an attribute would emit a warning.
        fields: dict[str, object] = getattr(value, "__dict__", {})
        extra: dict[str, object] = getattr(value, "model_extra", None) or {}
        return [*((key, fields.get(name)) for name, key in _keys(value).items()), *extra.items()]
    if issubclass(kind, list | tuple | deque):
        return enumerate[object](value)
    if issubclass(kind, Mapping):
        return [(str(key.value if isinstance(key, Enum) else key), item) for key, item in value.items()]
    if issubclass(kind, Set):
        return enumerate(sorted(value, key=_sort_key))  # a set's order differs between processes
    names = field_names(value) or []
    keys = getattr(kind, "__struct_encode_fields__", names)
    return [(key, getattr(value, name, None)) for name, key in zip(names, keys, strict=True)]


def without_root(value: Any) -> Any:
    """Return what a root model wraps, since JSON has only that. Any other value is returned as it is."""
    return without_root(value.root) if getattr(value.__class__, "__pydantic_root_model__", False) else value


def _models(parts: Iterable[tuple[int | str, object]], above: Path) -> Iterator[tuple[Path, Any]]:
    for step, part in parts:
        if type(part) not in _LEAVES:
            path, inner = (*above, step), without_root(part)
            if is_model(type(part)):
                yield path, inner if is_model(inner.__class__) else part
            yield from _models(parts_of(inner), path)


def _keys(model: Any) -> dict[str, str]:
    """Map the name of each of a model's serialized fields to its key in JSON."""
    # `is_model` also accepts classes that only resemble pydantic models, and may lack this attribute.
    fields: dict[str, Any] = getattr(model.__class__, "model_fields", {})
    return {name: field.serialization_alias or name for name, field in fields.items() if not field.exclude}


def _sort_key(value: object) -> bytes:
    """Return bytes that are the same for a value and for its decoded copy in another process."""
    if keys := [_sort_key(part) for _, part in parts_of(value)]:
        return b"[%b]" % b",".join(keys)
    return bytes(import_module("pydantic_core").to_json(value, bytes_mode="base64", serialize_unknown=True))
