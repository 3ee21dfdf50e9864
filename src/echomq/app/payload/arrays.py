"""Numeric numpy arrays, which are stored as lists. This never imports numpy: an app that uses it already has."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Annotated, Any, Final, cast, get_args, get_origin
from weakref import WeakValueDictionary

from echomq.app.payload.value_errors import NotJsonError

_NUMBERS: Final = "biuf"
"""The dtype kinds that JSON can represent: booleans, signed and unsigned integers, and floats."""

_sent_dtypes: Final = ContextVar[Mapping[int, str] | None]("echomq dtypes", default=None)
"""The dtypes for `read_array`, to which msgspec passes only an annotation and a list. See `convert_with_dtypes`."""
_inferred: Final = WeakValueDictionary[int, Any]()
"""The arrays for which `read_array` had no dtype, by their `id()`."""


def is_numeric_array(value: Any) -> bool:
    """Whether `value` is an array that can be stored as a list.

    Subclasses of `ndarray` other than `memmap` are not, because they would lose their mask or unit.
    """
    return _is_numpy_class(type(cast("object", value)), "ndarray", "memmap") and _is_numeric(value.dtype)


def names_array(annotation: Any) -> bool:
    """Whether an annotation is `ndarray` or `NDArray`, with or without a dtype."""
    return "numpy" in sys.modules and _is_numpy_class(get_origin(plain := _unaliased(annotation)) or plain, "ndarray")


def names_other_than_numbers(annotation: Any) -> bool:
    """Whether an array's annotation has a dtype that cannot be stored, such as text or complex numbers."""
    return (dtype := _dtype_of(annotation)) is not None and not _is_numeric(dtype)


def mentions_array(annotation: Any) -> bool:
    """Whether an annotation, or a type argument at any depth, is an array's."""
    return names_array(annotation) or any(map(mentions_array, get_args(annotation)))


def has_inferred_dtype(value: Any, *, in_model: bool) -> bool:
    """Whether `value` is a decoded array whose dtype numpy has inferred. Only the dtype shows that for a model's."""
    if in_model:
        return is_numeric_array(value) and value.dtype in (int, float, "int64", "uint64")
    return id(value) in _inferred


def needs_dtype(array: Any) -> bool:
    """Whether numpy would infer another dtype than this array's from its JSON."""
    return array.dtype.name not in (("float64", "int64", "bool") if array.size else ("float64",))


def convert_with_dtypes(convert: Callable[[object], object], dtypes: Mapping[int, str], value: object) -> object:
    """Call `convert(value)`. `dtypes` names the dtype of each list in `value` that was an array, by its `id()`."""
    with _sent_dtypes.set(dtypes):
        return convert(value)


def read_array(annotation: Any, value: object) -> object:
    """Make an array from JSON, with the annotation's dtype or else the one that it was sent with.

    A float dtype may round the numbers; any other change raises `NotJsonError`.
    """
    numpy, dtype = sys.modules["numpy"], _dtype_of(annotation)
    if dtype is None and (name := (_sent_dtypes.get() or {}).get(id(value))) is not None:
        dtype = numpy.dtype(numpy.sctypeDict.get(name, object))
        if not _is_numeric(dtype):
            raise NotJsonError("the array is stored with a dtype that is not one of real numbers")
    refusal = NotJsonError(f"it is not a rectangular array of {'numbers' if dtype is None else dtype}")
    try:
        with numpy.errstate(over="raise"):
            # Infer the dtype to check that these are numbers: given a dtype, numpy would also convert text and None.
            inferred = numpy.array(value)
            array = inferred if dtype is None else numpy.array(value, dtype)
    except ValueError, TypeError, ArithmeticError:
        raise refusal from None
    may_round = dtype is not None and dtype.kind == "f"
    if not (_is_numeric(inferred.dtype) and (may_round or array.tolist() == value)):
        raise refusal
    if dtype is None:
        _inferred[id(array)] = array
    return array


def read_row(annotation: Any, value: object) -> object:
    """Decode one row of the array that a batch function returned. A scalar, such as a score, stays plain JSON."""
    if not issubclass(type(value), list):
        return value
    try:
        return read_array(annotation, value)
    except NotJsonError:
        return value


def rounded_like(array: Any, value: object) -> Any:
    """If `array` holds floats, round `value` to the same precision so that the two can be compared."""
    try:
        return sys.modules["numpy"].array(value, array.dtype) if array.dtype.kind == "f" else value
    except ValueError, TypeError:
        return value


def _is_numpy_class(kind: object, *names: str) -> bool:
    """Whether `kind` is one of these numpy classes.

    Classes are compared by name, because another thread may still be importing numpy.
    """
    return isinstance(kind, type) and kind.__name__ in names and kind.__module__ == "numpy"


def _is_numeric(dtype: Any) -> bool:
    return bool(dtype.kind in _NUMBERS and dtype.itemsize <= 8)


def _dtype_of(annotation: Any) -> Any:
    """Return the dtype in `ndarray[shape, dtype[scalar]]`, or None if absent or abstract (`numpy.floating`)."""
    numpy = sys.modules["numpy"]
    scalars = [scalar for dtype in get_args(_unaliased(annotation))[1:] for scalar in get_args(dtype)]
    return numpy.dtype(scalars[0]) if scalars and scalars[0] in numpy.sctypeDict.values() else None


def _unaliased(annotation: Any) -> Any:
    """Resolve `Annotated` and `type` statements. From numpy 2.5, `NDArray` is such an alias."""
    parts = get_args(annotation)
    if get_origin(annotation) is Annotated:
        return _unaliased(parts[0])
    try:
        target = annotation.__value__
    except AttributeError, NameError:  # not an alias, or it uses a name imported only for type checkers
        return annotation
    return _unaliased(target[parts] if parts and len(parts) == len(getattr(target, "__parameters__", ())) else target)
