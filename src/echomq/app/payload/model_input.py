"""Writes a pydantic model as input for its own validators, for a model that can't read its usual JSON.

A model's output need not be valid input: an alias may apply in one direction only, and pydantic doesn't validate
defaults. Only the writer adapts. Readers validate this JSON like any other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any, Final

import msgspec

from echomq.app.payload.json_values import enc_hook, encode_value, has_nan, is_equal, is_model, why_changed_by_json
from echomq.app.payload.unset_fields import EMPTY_FACTORIES, Path, models_in, parts_of, without_root


class _Omit(Enum):
    """Which unset fields to leave out. The reader supplies their defaults, which may differ in another process."""

    NOTHING = auto()
    REJECTED_DEFAULTS = auto()
    """Only those with which the model can't be read back."""
    EMPTY_DEFAULTS = auto()
    ALL_DEFAULTS = auto()


class _Form(msgspec.Struct, frozen=True):
    """One way to rewrite a model's JSON as input."""

    omit: _Omit
    keeps_output_keys: bool

    def rewritten(self, value: Any, plain: Any) -> Any:
        """Return a copy of `plain`, the parsed JSON of `value`, with every model in this form.

        A part is left as it is if a custom serializer has changed its shape.
        """
        value = without_root(value)
        kind: Any = value.__class__
        if plain.__class__ is list and issubclass(kind, list | tuple | deque | Set) and len(value) == len(plain):
            return list(map(self.rewritten, value, plain, strict=False))
        if plain.__class__ is not dict:
            return plain
        is_mapping = issubclass(kind, Mapping) and len(value) == len(plain)
        parts = dict[object, object](zip(plain, value.values(), strict=True) if is_mapping else parts_of(value))
        items = {key: self.rewritten(parts.get(key), item) for key, item in plain.items()}
        if not is_model(value.__class__):
            return items
        unset = (field for field in value.__class__.model_fields.items() if field[0] not in value.model_fields_set)
        omitted = [name for name, field in unset if self._may_omit(field, value.__dict__.get(name))]
        without = partial(self._as_input, value, plain, items)
        if self.omit is _Omit.REJECTED_DEFAULTS:
            for name in tuple(omitted):
                fewer = [other for other in omitted if other != name]
                omitted = fewer if _reads_back(value, encode_value(without(fewer))) else omitted
        return without(omitted)

    def _as_input(self, model: Any, plain: dict[str, Any], items: dict[str, Any], omitted: list[str]) -> dict[str, Any]:
        """Move the model's rewritten fields, `items`, to the keys that its validators read, except those `omitted`."""
        moved: dict[str, Any] = {}
        items = dict(items)
        for name, field in model.__class__.model_fields.items():
            if (key := field.serialization_alias or name) not in items:
                continue
            item = items.pop(key)
            if name not in omitted:
                moved = _with_item(moved, _input_path(model, name, field, key), item)
                if self.keeps_output_keys:
                    items[key] = plain[key]
        return items | moved

    def _may_omit(self, field: Any, value: Any) -> bool:
        if self.omit is _Omit.NOTHING:
            return False
        if field.default_factory is not None:
            return field.default_factory in EMPTY_FACTORIES and not value
        return value == field.default and (self.omit is not _Omit.EMPTY_DEFAULTS or value in (None, "", [], {}))


def _input_path(model: Any, name: str, field: Any, key: str) -> Path:
    """Return the keys and indexes at which a model reads a field. The field's output `key` is preferred."""
    alias = field.validation_alias if model.model_config.get("validate_by_alias") is not False else None
    paths = [tuple(getattr(choice, "path", [choice])) for choice in getattr(alias, "choices", [alias or name])]
    return (key,) if (key,) in paths else paths[0]


def _with_item(container: Any, path: Path, item: object) -> Any:
    """Put `item` at `path`, creating lists and dicts as needed. `container` may be None."""
    if not path:
        return item
    step = path[0]
    if isinstance(step, str):
        container = container or {}
        container.setdefault(step, None)
    else:
        container = container or []
        container += [None] * (max(step + 1, -step) - len(container))
    container[step] = _with_item(container[step], path[1:], item)
    return container


def _first_readable(forms: tuple[_Form | None, ...], value: Any) -> object:
    """Write a model in the first form that it reads back unchanged, or else in the last. None is its usual JSON.

    The form is chosen for each outermost model, so an item has the same JSON in a stream as in the list of all items.
    """
    data = usual = enc_hook(value)
    if not isinstance(usual, msgspec.Raw) or not is_model(value.__class__):
        return usual
    for form in forms:
        with suppress(Exception):  # a model's own checks may raise anything
            data = usual if form is None else msgspec.Raw(encode_value(form.rewritten(value, _decode(usual))))
            if _reads_back(value, bytes(data)):
                break
    return data


def _reads_back(model: Any, data: bytes) -> bool:
    with suppress(Exception):  # a model's own checks may raise anything
        return why_changed_by_json(model, model.model_validate_json(data)) is None
    return False


def _encoder(*, keeps_output_keys: bool) -> Callable[[object], bytes]:
    # Finding the rejected fields takes a validation for each. That pays only if code may read the plain JSON.
    omits = (omit for omit in _Omit if keeps_output_keys or omit is not _Omit.REJECTED_DEFAULTS)
    forms = (None, *(_Form(omit, keeps_output_keys) for omit in omits))
    return msgspec.json.Encoder(enc_hook=partial(_first_readable, forms)).encode


_decode: Final = msgspec.json.Decoder().decode

encode_as_input: Final = _encoder(keeps_output_keys=False)
"""Like `encode_value`, but rewrites each model that can't read its usual JSON, omitting as little as possible."""

encode_as_input_and_output: Final = _encoder(keeps_output_keys=True)
"""Like `encode_as_input`, but also keeps the usual keys, on which code that reads a result's plain JSON may rely."""


def with_cause(value: object, why: str) -> str:
    """Complete `why`, the reason that `value` can't be read back in any form, with what its models have to do with it.

    If an excluded field is the cause, `why` is dropped, because it may quote that field's value.
    """
    models = models_in([(0, value)]).values()
    for model in models:
        for name, field in model.__class__.model_fields.items():
            if _is_missing(field, model.__dict__.get(name)):
                return f"{type(model).__name__}.{name} is excluded from the model's JSON, and no default can replace it"
    with suppress(Exception):  # a value's own hooks may raise anything
        if has_nan(value):
            return "it holds a NaN or an infinity, which have no form in JSON"
    if any(getattr(model, "model_config", {}).get("table") for model in models):
        return f"{why}; a SQLModel table ignores its annotations when it is read, so send its id"
    return f"{why}; a model's validators must accept what its serializers write, and not change it" if models else why


def _is_missing(field: Any, value: object) -> bool:
    """Whether an exclusion keeps this value of a field from being read back."""
    if field.exclude:
        return bool(field.is_required())
    exclude_if = getattr(field, "exclude_if", None)  # from pydantic 2.12
    return bool(
        exclude_if and exclude_if(value) and field.default_factory is None and not is_equal(value, field.default)
    )
