"""Values that msgspec cannot encode: subclasses of plain types, lazy text, paths, IP addresses and pydantic's types.

For annotations that have to be rewritten, see `adapted_types.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from importlib import import_module
from numbers import Integral, Real
from pathlib import PurePath
from typing import Any, Final, cast

import msgspec

from echomq.app.payload.arrays import is_numeric_array
from echomq.app.payload.value_errors import NotJsonError, UnsupportedObjectError

# Use the base classes' methods, because a subclass may format itself differently.
_WRITERS: Final[dict[type, Callable[[Any], object]]] = {
    PurePath: str,
    str: str.__str__,
    bytes: memoryview,
    Integral: int,
    Real: float,
    Decimal: Decimal,
    datetime: datetime.isoformat,
    date: date.isoformat,
    time: time.isoformat,
    timedelta: timedelta.__pos__,
}
_ADVICE: Final = {
    ("builtins", "generator"): "a list",
    ("numpy", "ndarray"): "an array of real numbers, or its .tolist()",
    ("numpy", "datetime64"): 'its .astype("datetime64[us]").item()',
    ("pandas", "Series"): "its .tolist()",
    ("pandas", "DataFrame"): 'its .to_dict("records")',
    ("pandas", "NAType"): "None",
    ("torch", "Tensor"): "its .tolist()",
}
_LAZY: Final = frozenset({"Promise", "LazyString", "LazyProxy"})
"""The class names of lazy translations in Django, Flask-Babel and Babel."""
_INSTANTS: Final = (date, time)
_PLAIN: Final[tuple[type, ...]] = (str, bytes, int, float, Decimal)


def written(value: object) -> object:
    """Convert `value` to something that msgspec can encode. Raises `NotJsonError` if that is impossible."""
    kind: type[object] = type(value)
    if kind.__name__ == "NaTType":  # it would otherwise be treated as a datetime in the year 1
        raise NotJsonError("pandas.NaT is a missing time, which is not JSON; use None")
    for base, write in _WRITERS.items():
        if isinstance(value, base):
            return write(value)
    if kind.__module__ == "ipaddress" or is_lazy_text(value):
        return str(value)
    if is_pydantic_type(kind):
        return _adapter(cast("Any", kind)).dump_python(value, mode="json")
    if (number := numpy_number(value)) is not None:
        return number
    if is_numeric_array(value):
        return cast("Any", value).tolist()
    advice = _ADVICE.get((kind.__module__.partition(".")[0], kind.__name__))
    refusal = f"{kind.__module__}.{kind.__qualname__} is not JSON".removeprefix("builtins.")
    raise NotJsonError(f"{refusal}; use {advice}") if advice else UnsupportedObjectError(refusal)


def is_lazy_text(value: object) -> bool:
    """Whether `value` is a lazy translation, which evaluates to its text in the currently active language."""
    return any(base.__name__ in _LAZY for base in type(value).__mro__) and bool(value == str(value))


def numpy_number(value: Any) -> float | None:
    """Return the bool, int or float that equals a numpy scalar, or None for any other value."""
    is_scalar = any((base.__module__, base.__name__) == ("numpy", "generic") for base in value.__class__.__mro__)
    number = value.item() if is_scalar and value.dtype.kind in "biuf" else None
    return number if isinstance(number, (int, float)) else None


def reader(kind: Any) -> Callable[[Any], object] | None:
    """Return the function that makes a `kind` from a JSON value, or None if there is none."""
    make: Any = kind
    if is_pydantic_type(kind):
        return lambda value: _adapter(make).validate_json(msgspec.json.encode(value))
    if kind.__module__ == "ipaddress" or issubclass(kind, PurePath):
        return lambda value: make(_text(make, value))
    if issubclass(kind, _INSTANTS):
        return lambda value: make.fromisoformat(_text(make, value))
    base = next((plain_type for plain_type in _PLAIN if issubclass(kind, plain_type)), None)
    return None if base is None else lambda value: make(msgspec.convert(value, base))


def is_pydantic_type(kind: object) -> bool:
    """Whether pydantic can serialize and parse this class, as it can `HttpUrl`.

    Secret types are excluded, because pydantic serializes them as asterisks.
    """
    return hasattr(kind, "__get_pydantic_core_schema__") and not hasattr(kind, "get_secret_value")


@lru_cache(maxsize=256)
def _adapter(kind: Any) -> Any:
    return import_module("pydantic").TypeAdapter(kind)


def _text(kind: type, value: object) -> str:
    if not isinstance(value, str):
        raise NotJsonError(f"{kind.__qualname__} cannot be made from JSON")
    return value
