"""Finds what an argument or a signal would lose although `why_changed_by_json` accepts it, such as an excluded field.

The sender refuses such a value. A result, an item or a step's value is stored anyway, because its work is done.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Set
from functools import lru_cache
from typing import Any, Final

from echomq.app.payload.arrays import has_inferred_dtype, is_numeric_array, mentions_array, names_array
from echomq.app.payload.json_values import is_equal, is_model
from echomq.app.payload.unset_fields import parts_of, without_root

_LEAVES: Final = frozenset({str, int, float, bool, type(None)})


def what_is_lost(value: object, arrived: object) -> str | None:
    """Describe what `arrived`, the decoded copy of `value`, has lost. The text never contains a value."""
    return "; ".join(dict.fromkeys(_losses(value, arrived, "it"))) or None


def may_lose(kind: Any) -> bool:
    """Whether values of this model or array type need `what_is_lost`. Most models don't."""
    return _model_may_lose(kind) if is_model(kind) else names_array(kind)


@lru_cache(maxsize=1_024)
def _model_may_lose(kind: type) -> bool:
    try:
        return _schema_may_lose(getattr(kind, "__pydantic_core_schema__", None))
    except Exception:  # noqa: BLE001  (the model is not fully defined yet)
        return True


def _schema_may_lose(schema: Any) -> bool:
    """Search a core schema, which includes all nested models, for one that can lose something."""
    container: Any = schema.__class__
    if not issubclass(container, Mapping):
        return issubclass(container, list | tuple) and any(map(_schema_may_lose, schema))
    kind: Any = schema.get("cls")
    if is_model(kind) and any(map(_field_may_lose, kind.model_fields.values())):
        return True
    return any(map(_schema_may_lose, schema.values()))


def _field_may_lose(field: Any) -> bool:
    return bool(
        field.exclude or field.validation_alias != field.serialization_alias or mentions_array(field.annotation)
    )


def _losses(value: Any, arrived: Any, where: str, in_model: bool = False) -> Iterator[str]:
    """Describe each loss with its remedy. `where` names the field that holds `value`."""
    in_model = in_model or is_model(value.__class__)
    value, arrived = without_root(value), without_root(arrived)
    is_inferred = is_numeric_array(value) and has_inferred_dtype(arrived, in_model=in_model)
    if is_inferred and value.dtype.name != arrived.dtype.name:
        yield (
            f"{where} holds an array of {value.dtype} that becomes {arrived.dtype}, so specify the dtype, as in "
            f"NDArray[np.{value.dtype.type.__name__}], or set it in the model's validator"
        )
    kind: Any = value.__class__
    if issubclass(kind, Set) and "pydantic" not in sys.modules:
        return  # only a model can lose something in a set, and `parts_of` needs pydantic to order the members
    if is_model(value.__class__) and is_model(arrived.__class__):
        yield from _lost_fields(value, arrived)
    is_record, arrived_parts = not issubclass(kind, Mapping), dict(parts_of(arrived))
    for key, part in parts_of(value):
        if type(part) not in _LEAVES:
            # The keys of a mapping, and a model's extra fields, are the user's data, which an error must not show.
            is_field = is_record and isinstance(key, str) and key not in (getattr(value, "model_extra", None) or ())
            inner = f"{kind.__name__}.{key}" if is_field else where
            yield from _losses(part, arrived_parts.get(key), inner, in_model)


def _lost_fields(model: Any, arrived: Any) -> Iterator[str]:
    for name, field in getattr(model.__class__, "model_fields", {}).items():
        is_set = field.exclude and name in model.model_fields_set
        if is_set and not is_equal(model.__dict__.get(name), arrived.__dict__.get(name)):
            yield (
                f"{type(model).__name__}.{name} is excluded and gets its default, so remove exclude=True, or leave the "
                "field unset and pass its value separately"
            )
    if len(getattr(arrived, "model_extra", None) or ()) > len(getattr(model, "model_extra", None) or ()):
        yield (
            f"{type(model).__name__} gains extra fields, so make the model serialise each field under a key that it "
            "also accepts as input"
        )
