"""Preserves `model_fields_set` of the pydantic models among a job's arguments (`unset` in protocol §13).

A model's JSON has all of its fields, so that defaults such as a new UUID arrive too. Validating it marks every field as
set. So the envelope lists the fields that the sender did not set, and the worker unmarks them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Set
from enum import Enum
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, NamedTuple, TypeAlias

from echomq.app.payload.json_values import field_names, is_model

Path: TypeAlias = tuple[int | str, ...]
"""The location of a value in a call: the argument's position or keyword, then the indexes and keys within its JSON."""

Unset: TypeAlias = list[tuple[Path, list[str]]]
"""For each model that has unset fields, its path and the JSON keys of those fields."""

_Found: TypeAlias = tuple[Path, Any, dict[str, str]]
"""A model's path, the model, and the `keys` of its layout."""

_LEAVES: Final = frozenset({str, int, float, bool, type(None)})


class _Layout(NamedTuple):
    """What a model's class determines about its JSON."""

    keys: dict[str, str]
    """The JSON key of each serialized field, by the field's name."""
    is_root: bool


def find_unset(args: Iterable[object], kwargs: Mapping[str, object]) -> Unset:
    """Return the unset fields of all models in a call."""
    found: Unset = []
    for path, model, keys in models_in([*enumerate(args), *kwargs.items()]):
        given = model.model_fields_set
        if unset := [key for name, key in keys.items() if name not in given]:
            found.append((path, unset))
    return found


def restore_unset(arguments: Iterable[tuple[int | str, object]], unset: Unset) -> None:
    """Mark the model fields listed in `unset` as not set again, after the arguments were decoded.

    `arguments` holds (position or keyword as sent, value) pairs.
    """
    by_path = dict(unset)
    for path, model, keys in models_in(arguments):
        if listed := by_path.get(path):
            given = model.model_fields_set
            for name, key in keys.items():
                if key in listed:
                    given.discard(name)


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
    names = field_names(value) or []
    keys = getattr(kind, "__struct_encode_fields__", names)
    return [(key, getattr(value, name, None)) for name, key in zip(names, keys, strict=True)]


def without_root(value: Any) -> Any:
    """Return what a root model wraps, since JSON has only that. Any other value is returned as it is."""
    return without_root(value.root) if getattr(value.__class__, "__pydantic_root_model__", False) else value


def models_in(parts: Iterable[tuple[int | str, object]]) -> list[_Found]:
    """Return the models at any depth in these (index or key, value) pairs, outermost first."""
    found: list[_Found] = []
    for step, part in parts:
        if type(part) not in _LEAVES:
            _collect(part, (step,), found)
    return found


def _collect(value: Any, path: Path, found: list[_Found]) -> None:
    """Add the models in `value` to `found`. This runs for every model and container, so it avoids generators."""
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    parts: Iterable[tuple[int | str, Any]]
    if kind is list:
        parts = enumerate(value)
    elif (layout := _layout(kind)) is None or not layout.keys:
        parts = parts_of(value)
    elif layout.is_root:
        inner = without_root(value)
        if _layout(inner.__class__) is None:
            found.append((path, value, layout.keys))
        _collect(inner, path, found)
        return
    else:
        found.append((path, value, layout.keys))
        fields = value.__dict__
        for name, key in layout.keys.items():
            if type(part := fields.get(name)) not in _LEAVES:
                _collect(part, (*path, key), found)
        if not (extra := getattr(value, "__pydantic_extra__", None)):
            return
        parts = extra.items()
    for step, part in parts:
        if type(part) not in _LEAVES:
            _collect(part, (*path, step), found)


@lru_cache(maxsize=1_024)
def _layout(kind: type) -> _Layout | None:
    """Return the layout of a model's class, or None for any other class."""
    if not is_model(kind):
        return None
    # `is_model` also accepts classes that only resemble pydantic models, and may lack this attribute.
    fields: dict[str, Any] = getattr(kind, "model_fields", {})
    keys = {name: field.serialization_alias or name for name, field in fields.items() if not field.exclude}
    return _Layout(keys, getattr(kind, "__pydantic_root_model__", False))


def _sort_key(value: object) -> bytes:
    """Return bytes that are the same for a value and for its decoded copy in another process."""
    if keys := [_sort_key(part) for _, part in parts_of(value)]:
        return b"[%b]" % b",".join(keys)
    return bytes(import_module("pydantic_core").to_json(value, bytes_mode="base64", serialize_unknown=True))
