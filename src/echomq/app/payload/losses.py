"""Warns of what an accepted value loses in JSON: excluded fields, an array's dtype, or the items a subclass shows.

Such values are not refused, because many programs don't depend on what is lost. A warning never contains a value.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Hashable, Iterator, Mapping, Set
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from echomq.app.payload.arrays import has_inferred_dtype, is_numeric_array, leaves_dtype_open, mentions_array
from echomq.app.payload.json_values import encode_value, is_equal, is_model, with_article
from echomq.app.payload.unset_fields import parts_of, without_root

_log: Final = logging.getLogger("echomq")

_LEAVES: Final = frozenset({str, int, float, bool, type(None)})
_BUILT_IN_ITERATION: Final[tuple[object, ...]] = (vars(dict)["items"], vars(list)["__iter__"], vars(tuple)["__iter__"])


class LossWarnings:
    """Logs one job's warnings, at most one for each of its parameters or types of value."""

    def __init__(self, job: str) -> None:
        self._of_job = f" of job {job!r}" if job else ""  # a handle that was found by its id has no name
        self._warned = set[Hashable]()

    def check(self, key: Hashable, subject: str, value: object, arrived: object, *, keeps_unset: bool) -> None:
        """Warn if `arrived`, the decoded copy of `value`, has lost something, unless `key` has had its warning.

        `keeps_unset` is whether the models' `model_fields_set` is meant to arrive.
        """
        if key not in self._warned and (lost := dict.fromkeys(_losses(value, arrived, "it", keeps_unset))):
            self._warned.add(key)
            _log.warning("%s%s will change when it is serialised: %s", subject, self._of_job, "; ".join(lost))

    def check_items(self, value: Any) -> None:
        """Warn once for each subclass of `dict`, `list` or `tuple` that shows other items than it stores.

        msgspec sends the stored items, and ignores the subclass's `items` and `__iter__`.
        """
        kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
        bases = kind.__mro__[1:]
        is_dict = dict in bases
        if not (is_dict or list in bases or tuple in bases):
            return
        with suppress(Exception):  # a value whose own methods raise is sent or refused as without this check
            if kind in self._warned or (kind.items if is_dict else kind.__iter__) in _BUILT_IN_ITERATION:
                return
            shown: object = dict(value.items()) if is_dict else list(value)
            if encode_value(shown) != encode_value(value):
                self._warned.add(kind)
                _log.warning(
                    "%s in a value%s will change when it is serialised, because it stores other items than it shows: "
                    "convert it first, as with %s",
                    with_article(kind),
                    self._of_job,
                    "dict(value.items())" if is_dict else "list(value)",
                )


_by_app: Final[WeakKeyDictionary[object, dict[str, LossWarnings]]] = WeakKeyDictionary()


def loss_warnings_of(mq: object, name: str) -> LossWarnings:
    """Return the warnings for all values of an app's job with this name."""
    by_name = _by_app.setdefault(mq, {})
    return by_name.get(name) or by_name.setdefault(name, LossWarnings(name))


def may_lose(kind: Any) -> bool:
    """Whether values of this model or array type need `LossWarnings.check`. Most models don't."""
    return _model_may_lose(kind) if is_model(kind) else leaves_dtype_open(kind)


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
    if is_model(kind) and ("serialization" in schema or any(map(_field_may_lose, kind.model_fields.values()))):
        return True
    return any(map(_schema_may_lose, schema.values()))


def _field_may_lose(field: Any) -> bool:
    is_excluded = field.exclude or getattr(field, "exclude_if", None)
    return bool(is_excluded or field.validation_alias != field.serialization_alias or mentions_array(field.annotation))


def _losses(value: Any, arrived: Any, where: str, keeps_unset: bool) -> Iterator[str]:
    """Describe each loss with its remedy. `where` names the field that holds `value`."""
    value, arrived = without_root(value), without_root(arrived)
    if is_numeric_array(value) and has_inferred_dtype(arrived) and value.dtype != arrived.dtype:
        yield (
            f"{where} holds an array of {value.dtype} that becomes {arrived.dtype}, so specify the dtype, as in "
            f"NDArray[np.{value.dtype.type.__name__}], or set it in the model's validator"
        )
    kind: Any = value.__class__
    if issubclass(kind, Set) and "pydantic" not in sys.modules:
        return  # only a model can lose something in a set, and `parts_of` needs pydantic to order the members
    if is_model(value.__class__) and is_model(arrived.__class__):
        yield from _lost_fields(value, arrived, keeps_unset)
    is_record, arrived_parts = not issubclass(kind, Mapping), dict(parts_of(arrived))
    for key, part in parts_of(value):
        if type(part) not in _LEAVES:
            # The keys of a mapping, and a model's extra fields, are the user's data, which a log must not show.
            is_field = is_record and isinstance(key, str) and key not in (getattr(value, "model_extra", None) or ())
            inner = f"{kind.__name__}.{key}" if is_field else where
            yield from _losses(part, arrived_parts.get(key), inner, keeps_unset)


def _lost_fields(model: Any, arrived: Any, keeps_unset: bool) -> Iterator[str]:
    for name, field in getattr(model.__class__, "model_fields", {}).items():
        where = f"{type(model).__name__}.{name}"
        if field.exclude:
            if not is_equal(model.__dict__.get(name), arrived.__dict__.get(name)):
                yield f"{where} is excluded and gets its default, so remove exclude=True or pass the value separately"
        elif keeps_unset and name in model.model_fields_set and name not in arrived.model_fields_set:
            yield (
                f"{where} is dropped from model_fields_set, so make the model serialise it under a key that it also "
                "accepts as input"
            )
    if len(getattr(arrived, "model_extra", None) or ()) > len(getattr(model, "model_extra", None) or ()):
        yield (
            f"{type(model).__name__} gains extra fields, so make the model serialise each field under a key that it "
            "also accepts as input"
        )
