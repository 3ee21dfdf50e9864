"""Encode values as JSON, and detect those that a round trip through JSON would silently change."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import UTC, datetime
from math import isfinite
from types import UnionType
from typing import Annotated, Any, Final, Protocol, Union, cast, get_args, get_origin

import msgspec

from echomq.app.payload.arrays import is_numeric_array, names_array, read_array, rounded_like
from echomq.app.payload.extra_types import is_lazy_text, numpy_number, reader, written
from echomq.app.payload.value_errors import WITH_VALUES, ErrorStyle, ModelError, NotJsonError

NEEDS_ANNOTATION: Final = "arrives as something else unless the annotation names its type"

_BINARY_IN_MODEL: Final = (
    'bytes that are not UTF-8: set ser_json_bytes="base64" and val_json_bytes="base64" in the model_config of the '
    "model with that field"
)

_LEAVES: Final = frozenset({str, int, bool, type(None)})
_CONTAINERS: Final[tuple[object, ...]] = (dict, list, tuple, Mapping, Sequence)

_PLAIN: Final = (str, int, float, bool, type(None), list, tuple, dict)
_SCALARS: Final = (str, int, float, bool, type(None))
_BYTES: Final = (bytes, bytearray, memoryview)

_BUILT_IN_ITERATION: Final[tuple[object, ...]] = (vars(dict)["items"], vars(list)["__iter__"], vars(tuple)["__iter__"])
_CONVERSIONS: Final = {
    "get_json_data": "form.errors.get_json_data()",
    "lists": "dict(value.items()) for one value per key, or dict(value.lists()) for all",
}
"""What to use instead of a form's errors, or of a request's form data. Each is recognized by one of its methods."""

_FAST_DEPTH: Final = 100
"""How many levels `_are_plain` follows before it leaves a value to the full check."""
_PACKED_NAN: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""The first bytes of every NaN and infinity in MessagePack. Other values can contain these bytes too."""


class _Model(Protocol):
    """The pydantic model methods used here."""

    def model_dump(self, *, mode: str = ..., warnings: bool) -> dict[str, object]: ...

    def model_dump_json(self, *, by_alias: bool, round_trip: bool, warnings: bool) -> str: ...

    @classmethod
    def model_validate_json(cls, data: bytes, /) -> object: ...


_FIELDS: Final = ("__dataclass_fields__", "__attrs_attrs__")


def leaves_type_open(annotation: object) -> bool:
    """Whether an annotation leaves all or part of a value untyped: `Any`, `dict`, `list[Any]` and so on."""
    if annotation is Any or annotation is object or any(annotation is container for container in _CONTAINERS):
        return True
    origin = get_origin(annotation)
    if origin is Annotated:
        return leaves_type_open(get_args(annotation)[0])
    parts = [part for part in get_args(annotation) if part is not type(None) and part is not Ellipsis]
    if origin in (Union, UnionType):
        return all(map(leaves_type_open, parts))
    return origin in _CONTAINERS and any(map(leaves_type_open, parts))


def why_not_json(value: object, style: ErrorStyle = WITH_VALUES) -> str | None:
    """Explain where and why JSON would change an unannotated value, or return None if it would not.

    Tuples are accepted and arrive as lists; int and str enums arrive as their values. Types with no JSON equivalent
    (bytes, sets, dates, other enums) need an annotation.
    """
    return None if _are_plain((value,), _FAST_DEPTH) else _why_not_json(value, style, "")


def _are_plain(items: Iterable[Any], levels: int) -> bool:
    """Whether all items consist of exactly JSON's own types. This is fast because it builds no path for an error."""
    for item in items:
        kind: Any = type(item)  # pyright: ignore[reportUnknownVariableType]
        if kind in _LEAVES:
            continue
        if kind is dict:
            for key in item:
                if type(key) is not str:
                    return False
            if not (levels and _are_plain(item.values(), levels - 1)):
                return False
        elif kind is list or kind is tuple:
            if not (levels and _are_plain(item, levels - 1)):
                return False
        elif kind is not float or not isfinite(item):
            return False
    return True


def _why_not_json(value: object, style: ErrorStyle, path: str, depth: int = 0) -> str | None:
    kind = type(value)
    if kind in _LEAVES or isinstance(value, (str, int)):
        return None
    if isinstance(value, float):
        return None if isfinite(value) else with_path(path, f"{value!r} has no form in JSON")
    if depth > 500:
        return with_path(path[:40] + "...", "it is nested too deeply, or holds itself")
    if isinstance(value, (list, tuple)):
        for index, item in enumerate(cast("list[object]", value)):
            if type(item) not in _LEAVES and (why := _why_not_json(item, style, f"{path}[{index}]", depth + 1)):
                return why
    elif isinstance(value, dict):
        for key, item in cast("dict[object, object]", value).items():
            if not isinstance(key, str) and not is_lazy_text(key):
                return with_path(
                    path, f"the key {style.value(key)} is {with_article(type(key))}: annotate it, as in dict[int, str]"
                )
            if type(item) not in _LEAVES and (
                why := _why_not_json(item, style, f"{path}[{style.value(key)}]", depth + 1)
            ):
                return why
    else:
        return _why_not_plain(value, style, path)
    return why_not_as_shown(cast("object", value), path)


def why_not_as_shown(value: Any, path: str = "", *, is_annotated: bool = False) -> str | None:
    """Explain why a subclass of `dict`, `list` or `tuple` would arrive with other items than it shows, if it would.

    msgspec writes the stored items, and ignores the subclass's `items` and `__iter__`. Form data stores a list for each
    key, and those lists are what is meant if they fit an annotation (`is_annotated`).
    """
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    bases = kind.__mro__[1:]
    is_dict = dict in bases
    if not (is_dict or list in bases or tuple in bases) or (is_annotated and hasattr(kind, "lists")):
        return None
    if (kind.items if is_dict else kind.__iter__) in _BUILT_IN_ITERATION:
        return None
    with suppress(Exception):  # a value whose own methods raise is sent or refused as without this check
        if encode_value(dict(value.items()) if is_dict else list(value)) != encode_value(value):
            usual = "dict(value.items())" if is_dict else "list(value)"
            advice = next((text for method, text in _CONVERSIONS.items() if hasattr(kind, method)), usual)
            return with_path(path, f"{with_article(kind)} stores other items than it shows; use {advice}")
    return None


def _why_not_plain(value: object, style: ErrorStyle, path: str) -> str | None:
    if is_lazy_text(value):
        return None
    if (number := numpy_number(value)) is not None:
        return _why_not_json(number, style, path)
    if is_numeric_array(value):
        return _why_not_json(written(value), style, path)
    kind = type(value)
    try:
        encode_value(value)
    except Exception as error:  # noqa: BLE001  (a value's own hooks may raise anything)
        return with_path(path, style.error(error))
    return with_path(path, f"{with_article(kind)} {NEEDS_ANNOTATION}")


def has_nan(value: object) -> bool:
    """Whether `value` contains a NaN or an infinity. msgspec would write both as null."""
    with suppress(Exception):  # MessagePack has no form for some values, such as very large integers
        if not _PACKED_NAN.search(_pack(value)):
            return False
    return _holds_nan(value)


def _holds_nan(value: object) -> bool:
    if isinstance(value, float):
        return not isfinite(value)
    if isinstance(value, dict):
        return any(map(_holds_nan, cast("dict[object, object]", value).values()))
    if isinstance(value, (list, tuple)):
        return any(map(_holds_nan, cast("list[object]", value)))
    if type(value) in _LEAVES or isinstance(value, (str, bytes)):
        return False
    if is_model(type(value)):
        return _holds_nan(_dump_models(value))
    if isinstance(value, (AbstractSet, msgspec.Struct)) or any(hasattr(value, mark) for mark in _FIELDS):
        return _holds_nan(msgspec.to_builtins(value, enc_hook=_dump_models, str_keys=True))
    return is_numeric_array(value) and _holds_nan(written(value))


def _dump_models(value: object) -> object:
    if not is_model(type(value)):
        return enc_hook(value)
    try:
        return cast("_Model", value).model_dump(warnings=False)
    except TypeError:  # the model contains a set of models, which cannot become a set of dicts
        return cast("_Model", value).model_dump(mode="json", warnings=False)


_pack: Final = msgspec.msgpack.Encoder(enc_hook=_dump_models).encode


class Placeholder:
    """Stands in for an argument that is not known yet (`echomq.app.payload.placeholders`)."""

    __slots__ = ()


def has_placeholder(values: Iterable[object]) -> bool:
    """Whether any of these arguments is a placeholder."""
    for value in values:  # noqa: SIM110  (faster than any() with a generator)
        if isinstance(value, Placeholder):
            return True
    return False


EMPTY: Final = object()
"""Replaces a placeholder during encoding, and is written as null."""


class StandIn(type):
    """A class that replaces another in an annotation, so that msgspec passes its values to `read` for decoding."""

    read: Callable[[Any], object]
    array: Any = None
    """The annotation of the array, if this class stands for one of its rows."""

    def __instancecheck__(cls, instance: object) -> bool:
        return True


def enc_hook(value: object) -> object:
    """Encode types that msgspec does not know: pydantic models as their own JSON, and the `extra_types`."""
    if value is EMPTY:
        return None
    if isinstance(value, Placeholder):
        raise TypeError(
            f"{value!r} can be used only in a flow, and cannot be nested in another value: see flow() and chain()"
        )
    kind: type[object] = type(value)
    if is_model(kind):
        try:
            text = cast("_Model", value).model_dump_json(by_alias=True, round_trip=True, warnings=False)
        except ValueError as error:
            if _has_binary_bytes(cast("_Model", value)):
                raise NotJsonError(f"{with_article(kind)} has {_BINARY_IN_MODEL}") from error
            raise
        return msgspec.Raw(text.encode())
    return written(value)


def _has_binary_bytes(model: _Model) -> bool:
    """Whether a model can't be written because of bytes that are not UTF-8. `model_dump_json` has no class for that."""
    try:
        model.model_dump(mode="json", warnings=False)
    except ValueError as error:
        return isinstance(error, UnicodeDecodeError)
    return False


def dec_hook(annotation: object, value: object) -> object:
    """The inverse of `enc_hook`: convert a JSON value to the annotated type."""
    if not isinstance(annotation, type):  # a generic that msgspec does not know, such as Iterable[int]
        if names_array(annotation):
            return read_array(annotation, value)
        raise NotJsonError(f"{annotation} cannot be made from JSON: list, set, tuple and dict can")
    kind: type[object] = annotation
    if isinstance(annotation, StandIn):
        return annotation.read(value)
    if kind is object:
        return value
    if is_model(kind):
        # Validate as JSON: a strict model accepts a date as a string only that way.
        try:
            return cast("type[_Model]", kind).model_validate_json(encode_value(value))
        except ValueError as error:
            raise ModelError(kind, error) from error
    if read := reader(kind):
        return read(value)
    if names_array(kind):
        return read_array(kind, value)
    raise NotJsonError(f"{kind.__qualname__} cannot be made from JSON")


def is_model(kind: type[object]) -> bool:
    """Whether a class is a pydantic model. Works without pydantic installed."""
    return hasattr(kind, "model_dump_json") and hasattr(kind, "model_validate_json")


encode_value: Final = msgspec.json.Encoder(enc_hook=enc_hook).encode
"""Encodes any supported value as JSON."""


def with_article(kind: type) -> str:
    """Return a class name with "a" or "an" before it."""
    name = kind.__name__
    return f"{'an' if name[0] in 'aeiouAEIOU' and not name.startswith(('UU', 'UR', 'Us')) else 'a'} {name}"


def with_path(path: str, why: str) -> str:
    """Prefix a reason with the path inside the value that it applies to."""
    return f"at {path}: {why}" if path else why


def why_changed_by_json(value: object, arrived: object, style: ErrorStyle = WITH_VALUES) -> str | None:
    """Explain where and why `arrived` differs from the original `value`, or return None if they match.

    A tuple may arrive as a list, and a plain JSON value as the annotated type.
    """
    if type(value) is not type(arrived) and (why := why_not_as_shown(value, is_annotated=True)):
        return why
    return None if is_equal(value, arrived) else _difference(value, arrived, style, "")


def _difference(value: Any, arrived: Any, style: ErrorStyle, path: str) -> str | None:
    if is_numeric_array(value) or is_numeric_array(arrived):
        return _array_difference(value, arrived, style, path)
    if is_equal(value, arrived) or _both_nan(value, arrived):
        return None
    if _both(_BYTES, value, arrived):
        return None if bytes(value) == bytes(arrived) else _mismatch(value, arrived, style, path)
    if type(value) is type(arrived) and (names := field_names(value)) is not None:
        return _first_difference(style, _pairs(value, arrived, style, path, names))
    if _both((Mapping,), value, arrived):
        return _mapping_difference(value, arrived, style, path)
    if _both((AbstractSet,), value, arrived):
        return _set_difference(value, arrived, style, path)
    if _both((list, tuple), value, arrived) and len(value) == len(arrived):
        pairs = enumerate(zip(value, arrived, strict=True))
        return _first_difference(style, ((f"{path}[{place}]", *pair) for place, pair in pairs))
    if _both((datetime,), value, arrived) and value.tzinfo is not None:
        # In the repeated hour at the end of DST, datetimes of different zones never compare equal.
        return None if value.astimezone(UTC) == arrived.astimezone(UTC) else _mismatch(value, arrived, style, path)
    if type(value) in _PLAIN and type(arrived) not in _SCALARS:
        return None  # not a change: a plain JSON value was converted to the annotated type
    return _mismatch(value, arrived, style, path)


def _both(kinds: tuple[type, ...], value: object, arrived: object) -> bool:
    return isinstance(value, kinds) and isinstance(arrived, kinds)


def _array_difference(value: Any, arrived: Any, style: ErrorStyle, path: str) -> str | None:
    if is_numeric_array(arrived):
        value, arrived = rounded_like(arrived, value), arrived.tolist()
    return _difference(value.tolist() if is_numeric_array(value) else value, arrived, style, path)


def _mapping_difference(
    value: Mapping[object, object], arrived: Mapping[object, object], style: ErrorStyle, path: str
) -> str | None:
    if len(value) != len(arrived):
        return with_path(path, f"of {len(value)} keys {len(arrived)} arrive")
    for (key, item), (arrived_key, arrived_item) in zip(value.items(), arrived.items(), strict=True):
        if _difference(key, arrived_key, style, ""):
            return with_path(path, f"the key {style.value(key)} arrives as {style.value(arrived_key)}")
        if why := _difference(item, arrived_item, style, f"{path}[{style.value(key)}]"):
            return why
    return None


def _set_difference(
    value: AbstractSet[object], arrived: AbstractSet[object], style: ErrorStyle, path: str
) -> str | None:
    if len(value) != len(arrived):
        return with_path(path, f"of {len(value)} members {len(arrived)} arrive")
    forms = {encode_value(member): member for member in arrived}
    return _first_difference(style, ((path, member, forms.get(encode_value(member))) for member in value))


def _first_difference(style: ErrorStyle, pairs: Iterator[tuple[str, object, object]]) -> str | None:
    for path, value, arrived in pairs:
        if why := _difference(value, arrived, style, path):
            return why
    return None


def _pairs(
    value: object, arrived: object, style: ErrorStyle, path: str, names: Iterable[str]
) -> Iterator[tuple[str, object, object]]:
    # The names of a model's extra fields come from the user's data. So format them like values, which an error message
    # may have to hide.
    more: Iterable[str] = getattr(value, "model_extra", None) or ()
    for name in names:
        step = f"[{style.value(name)}]" if name in more else f".{name}"
        yield path + step, _field(value, name), _field(arrived, name)


def _field(record: object, name: str) -> object:
    # Prefer `__dict__`, because accessing a model's deprecated field as an attribute would emit a warning.
    fields: dict[str, object] = getattr(record, "__dict__", {}) if is_model(type(record)) else {}
    return fields[name] if name in fields else getattr(record, name, None)


def _mismatch(value: object, arrived: object, style: ErrorStyle, path: str) -> str:
    if why := why_not_as_shown(value, path):
        return why
    if hasattr(value, "get_secret_value"):
        why = f"{with_article(type(value))} is written as asterisks"
        return with_path(path, f"{style.value(value)} arrives as {style.value(arrived)}, because {why}")
    if _both((list, tuple), value, arrived):  # don't quote the items, which may be models with excluded fields
        return with_path(path, f"of {len(cast('Sized', value))} items {len(cast('Sized', arrived))} arrive")
    if issubclass(type(value), AbstractSet) and type(arrived) is list:
        return with_path(path, f"{with_article(type(value))} arrives as a list: send a list, or annotate it as a set")
    if type(value) is type(arrived) or type(value) in _SCALARS:
        return with_path(path, f"{style.value(value)} arrives as {style.value(arrived)}")
    return with_path(
        path,
        f"{with_article(type(value))} arrives as {with_article(type(arrived))}: the annotation does not name its type",
    )


def is_equal(value: object, arrived: object) -> bool:
    """Like `==`, but False if the comparison raises, as it does for arrays."""
    try:
        return bool(value == arrived)
    except Exception:  # noqa: BLE001  (a value's own comparison may raise anything)
        return False


def _both_nan(value: object, arrived: object) -> bool:
    return type(value) is type(arrived) and str(value) == str(arrived) and not is_equal(value, value)


def field_names(value: object) -> list[str] | None:
    """Return the field names of a model, struct, dataclass, attrs class or named tuple, or else None."""
    kind: Any = type(value)
    if is_model(kind):
        extra: Iterable[str] = getattr(value, "model_extra", None) or ()
        return [*(name for name, field in kind.model_fields.items() if not field.exclude), *extra]
    for mark in ("__struct_fields__", "__dataclass_fields__"):
        if hasattr(kind, mark):
            return list(getattr(kind, mark))
    if hasattr(kind, "__attrs_attrs__"):  # a private field doesn't survive msgspec, so such a class can't be sent
        return [attribute.name for attribute in kind.__attrs_attrs__]
    return list(kind._fields) if isinstance(value, tuple) and hasattr(kind, "_fields") else None
