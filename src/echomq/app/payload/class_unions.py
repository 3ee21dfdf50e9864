"""Reads an argument whose annotation is a union of pydantic models, dataclasses or `TypedDict`s.

The JSON doesn't name its class. It is read as the one member that accepts it, and has all of its keys or a matching
`Literal` field. If there are several, it is the one that has all of its keys and no further ones. The order of the
members never decides, because `typing` caches unions, so that their order can differ between processes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import is_dataclass
from functools import cached_property
from typing import Any, Final, Literal, NotRequired, Required, get_args, get_origin

import msgspec

from echomq.app.payload.json_values import dec_hook, encode_value, is_equal, is_model
from echomq.app.payload.model_input import encode_as_input
from echomq.app.payload.type_parts import field_types, origin_of, union_members
from echomq.app.payload.value_errors import AmbiguousValueError, NotJsonError, reason_without_value

_UNKNOWN_KEYS: Final = "it has unknown keys"


def can_be_member(annotation: Any) -> bool:
    """Whether a type is a pydantic model, a dataclass or a `TypedDict`."""
    kind = origin_of(annotation)
    return is_model(kind) or is_dataclass(kind) or hasattr(kind, "__required_keys__")


class Member:
    """One class of a union. `adapted` and `with_names` come from the parameter's `Adapted`."""

    def __init__(self, annotation: Any, adapted: Any, with_names: Callable[[Any], Any]) -> None:
        self.name: str = annotation.__name__
        self._decode = msgspec.json.Decoder(adapted, dec_hook=dec_hook).decode
        self._with_names = with_names
        fields: dict[str, Any] = getattr(annotation, "model_fields", {})
        hints = {field.serialization_alias or name: field.annotation for name, field in fields.items()}
        hints = hints or {key: _unwrapped(hint) for key, hint in field_types(annotation).items()}
        self._literals = {key: get_args(hint) for key, hint in hints.items() if get_origin(hint) is Literal}
        self._declared_keys = None if is_model(origin_of(annotation)) else set(hints)
        """None for a model, whose keys depend on its settings and serializers."""

    @cached_property
    def _allowed(self) -> dict[str, Any]:
        """The JSON values of each `Literal` field. `with_names` is complete only after the whole type is adapted."""
        return {key: self._as_json(values) for key, values in self._literals.items()}

    def is_ruled_out(self, given: dict[str, object]) -> bool:
        """Whether a `Literal` field contradicts the JSON. This check spares reading nested unions for every member."""
        return any(key in given and given[key] not in values for key, values in self._allowed.items())

    def read(self, data: bytes, given: dict[str, object]) -> object:
        """Return the JSON `data`, whose fields are `given`, as this class. Raises if it doesn't fit."""
        needs_all_keys = self._literals.keys().isdisjoint(given)
        # Compare declared keys before decoding. Otherwise every member of a recursive union would read the whole tree.
        if needs_all_keys and self._declared_keys is not None and given.keys() - self._declared_keys:
            raise NotJsonError(_UNKNOWN_KEYS)
        value = self._decode(data)
        if needs_all_keys and given.keys() - self.keys_of(value):
            raise NotJsonError(_UNKNOWN_KEYS)
        return value

    def closeness(self, value: object, given: dict[str, object]) -> tuple[bool, bool, bool]:
        """Return how well `value`, which was read from the fields `given`, fits them. The greatest result is best."""
        keys = self.keys_of(value)
        is_exact = keys == given.keys()
        # When msgspec reads a dataclass, it leaves plain defaults in the class, so that `keys_of` doesn't see them.
        has_defaults = is_dataclass(value) and self._declared_keys != keys
        return keys >= given.keys(), is_exact, is_exact and not has_defaults

    def keys_of(self, value: object) -> set[str]:
        """Return the keys with which a value of this class is sent."""
        return set(_fields_in(self._as_json(value)))

    def _as_json(self, value: object) -> Any:
        return msgspec.json.decode(encode_as_input(self._with_names(value)))


def read_union(members: list[Member], plain: object) -> object:
    """Return a JSON value as the member that fits it. Raises `NotJsonError` unless there is exactly one."""
    data, given = encode_value(plain), _fields_in(plain)
    found: dict[Member, object] = {}
    errors: dict[Member, Exception] = {}
    for member in members:
        try:
            if not member.is_ruled_out(given):
                found[member] = member.read(data, given)
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001  (a model's own checks may raise anything)
            errors[member] = error
    if not found:
        reasons = "".join(f"; as {member.name}: {reason_without_value(error)}" for member, error in errors.items())
        raise NotJsonError(f"it fits none of {', '.join(member.name for member in members)}{reasons}")
    if len(found) > 1:
        closeness = {member: member.closeness(value, given) for member, value in found.items()}
        best = max(closeness.values())
        found = {member: value for member, value in found.items() if closeness[member] == best}
    first, *others = found.values()
    # Two `TypedDict`s may give the same dict. Comparing the text too tells 1 from 1.0, and a `StrEnum` from its value.
    if all(type(other) is type(first) and is_equal(other, first) and repr(other) == repr(first) for other in others):
        return first
    raise AmbiguousValueError(
        f"it could arrive as {' or '.join(member.name for member in found)}: give each class a field with a value of "
        'its own, such as kind: Literal["created"]'
    )


def _unwrapped(hint: Any) -> Any:
    """Return a field's type without `Required`, `NotRequired`, `Final`, `Annotated` and aliases around it."""
    first, *others = union_members(hint)
    if others:
        return hint
    return _unwrapped(get_args(first)[0]) if get_origin(first) in (Required, NotRequired, Final) else first


def _fields_in(plain: Any) -> dict[str, object]:
    """Return a JSON object as it is. Any other value, such as a root model's list, has no fields."""
    return plain if plain.__class__ is dict else {}
