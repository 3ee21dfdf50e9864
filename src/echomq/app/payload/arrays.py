"""Numpy's arrays of numbers, which are stored as lists. Nothing here imports numpy: an app that uses it has done so."""

from __future__ import annotations

import sys
from typing import Annotated, Any, Final, cast, get_args, get_origin

from echomq.app.payload.value_errors import NotJsonError

_NUMBERS: Final = "biuf"
"""The kinds of dtype that JSON has: booleans, signed and unsigned integers, and floats."""


def is_numeric_array(value: Any) -> bool:
    """Whether a list can stand for this value. Other subclasses of `ndarray` would lose their mask or unit."""
    return _is_numpy_class(type(cast("object", value)), "ndarray", "memmap") and _is_numeric(value.dtype)


def names_array(annotation: Any) -> bool:
    """Whether an annotation is `ndarray` or `NDArray`, with or without a dtype."""
    return "numpy" in sys.modules and _is_numpy_class(get_origin(plain := _unaliased(annotation)) or plain, "ndarray")


def names_other_than_numbers(annotation: Any) -> bool:
    """Whether an array's annotation has a dtype that is not stored, such as text or complex numbers."""
    return (dtype := _dtype_of(annotation)) is not None and not _is_numeric(dtype)


def read_array(annotation: Any, value: object) -> object:
    """Make an array from JSON. A float dtype may round the numbers; any other change raises `NotJsonError`."""
    numpy, dtype = sys.modules["numpy"], _dtype_of(annotation)
    refusal = NotJsonError(f"it is not a rectangular array of {'numbers' if dtype is None else dtype}")
    try:
        with numpy.errstate(over="raise"):
            inferred = numpy.array(value)  # with a dtype, numpy would also take text and None
            array = inferred if dtype is None else numpy.array(value, dtype)
    except (ValueError, TypeError, ArithmeticError):
        raise refusal from None
    may_round = dtype is not None and dtype.kind == "f"
    if not (_is_numeric(inferred.dtype) and (may_round or array.tolist() == value)):
        raise refusal
    return array


def read_row(annotation: Any, value: object) -> object:
    """Read one item of the array that a batch function returned. A score or a label stays plain JSON."""
    if not issubclass(type(value), list):
        return value
    try:
        return read_array(annotation, value)
    except NotJsonError:
        return value


def rounded_like(array: Any, value: object) -> Any:
    """Return `value` with the precision of an array of floats, to compare the two."""
    try:
        return sys.modules["numpy"].array(value, array.dtype) if array.dtype.kind == "f" else value
    except (ValueError, TypeError):
        return value


def _is_numpy_class(kind: object, *names: str) -> bool:
    """Compare by name, since another thread may be halfway through importing numpy."""
    return isinstance(kind, type) and kind.__name__ in names and kind.__module__ == "numpy"


def _is_numeric(dtype: Any) -> bool:
    return bool(dtype.kind in _NUMBERS and dtype.itemsize <= 8)


def _dtype_of(annotation: Any) -> Any:
    """Return the dtype in `ndarray[shape, dtype[scalar]]`, or None if it is left open, as by `numpy.floating`."""
    numpy = sys.modules["numpy"]
    scalars = [scalar for dtype in get_args(_unaliased(annotation))[1:] for scalar in get_args(dtype)]
    return numpy.dtype(scalars[0]) if scalars and scalars[0] in numpy.sctypeDict.values() else None


def _unaliased(annotation: Any) -> Any:
    """Resolve `Annotated` and `type` statements. From numpy 2.5, `NDArray` is such an alias."""
    parts = get_args(annotation)
    if get_origin(annotation) is Annotated:
        return _unaliased(parts[0])
    try:
        meant = annotation.__value__
    except (AttributeError, NameError):  # it is no alias, or names what only a type checker imports
        return annotation
    return _unaliased(meant[parts] if parts and len(parts) == len(getattr(meant, "__parameters__", ())) else meant)
