"""Resolves one annotation of a function without evaluating the others, and finds the type of a list's items."""

from __future__ import annotations

import inspect
import re
from collections import abc
from collections.abc import Callable, Collection, Iterable, Sequence
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Final, Union, cast, get_args, get_origin, get_type_hints

from echomq.app.payload.adapted_types import row_of
from echomq.app.payload.arrays import names_array
from echomq.app.payload.lazy_imports import raw_annotations
from echomq.app.payload.value_errors import full_reason

IMPORT_ADVICE: Final = "mend a failing import, and write `lazy from` instead of an import under `if TYPE_CHECKING`"


def annotation_of(function: Callable[..., object], name: str, *, default: object) -> Any:
    """Return the type of a parameter or of "return", or `default` if it has none. Evaluation errors propagate."""
    inner = inspect.unwrap(function)
    raw = raw_annotations(inner)
    if name not in raw:
        return default
    alone = SimpleNamespace(__annotations__={name: raw[name]})
    names = getattr(inner, "__globals__", {})
    try:
        return get_type_hints(alone, names, include_extras=True)[name]
    except NameError:
        # Linters hide `Sequence[int]` and the like from run time. A bare `Collection` may well be the app's own class.
        hidden = (vars(abc).keys() & re.findall(r"(\w+)\[", str(raw[name]))) - names.keys()
        return get_type_hints(alone, names, {each: getattr(abc, each) for each in hidden}, include_extras=True)[name]


def lacks_name(error: Exception) -> bool:
    """Whether building a converter has failed because an alias or a field uses a name that has no value here.

    Whatever a lazy import raises has an `ImportError` as its cause.
    """
    return isinstance(error, NameError | AttributeError) or isinstance(error.__cause__, ImportError)


def evaluation_reason(error: Exception) -> str:
    """Describe the error that an annotation has raised."""
    return f"{type(error).__name__}: {full_reason(error)}"


def item_type(annotation: Any) -> Any:
    """Return `T` for `list[T]` or a wider type such as `Sequence[T]`. Return None if the type accepts no list."""
    annotation = getattr(annotation, "__value__", annotation)  # unwrap an alias like `type Rows = list[Row]`
    if get_origin(annotation) is Annotated:
        return item_type(get_args(annotation)[0])
    if (get_origin(annotation) or annotation) in (list, Sequence, Collection, Iterable, Any, object):
        return next(iter(get_args(annotation)), Any)
    return None


def item_result(returned: Any) -> Any:
    """Return the type of one job's result, given that of a batch function: `R` for `list[R | SomeError]`."""
    if names_array(returned):
        return row_of(returned)
    item = item_type(returned) or Any
    kinds = get_args(item) if get_origin(item) in (Union, UnionType) else (item,)
    results = tuple(kind for kind in kinds if not _is_error(kind))
    return cast("Any", Union)[results] if results else NoneType


def _is_error(kind: Any) -> bool:
    return BaseException in getattr(kind, "__mro__", ())
