"""Finds the type of a step's value: what its function says that it returns.

For how the value is stored, see `step_values.py`.
"""

from __future__ import annotations

import gc
import inspect
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from types import CoroutineType, FunctionType, MethodType, SimpleNamespace
from typing import Any, Final, get_type_hints
from weakref import WeakKeyDictionary

from echomq.app.payload.return_values import return_annotation

_RUNNERS: Final = {
    "asyncio": ("to_thread", "wait_for", "shield", "run", "run_in_executor"),
    "uvloop": ("run_in_executor",),
    "anyio": ("run_sync",),
    "starlette": ("run_in_threadpool",),
}
"""By package, the functions that only run the function or coroutine which they are given, and return its value."""

_returned = WeakKeyDictionary[FunctionType, Any]()
"""Resolving an annotation is a tenth of a step's cost. The keys are weak, since a closure holds its job's data."""


def returned_by(function: Any, args: Iterable[object] = ()) -> Any:
    """Return the type of what `function` returns when it is called with `args`. A class returns itself."""
    if type(function) is FunctionType and (known := _returned.get(function)) is not None:
        return known
    if is_mock(mock := vars(function).get("mock") if type(function) is FunctionType else function):
        return _returned_by_mock(function, mock)
    if isinstance(function, partial):
        bound: partial[object] = function  # pyright: ignore[reportUnknownVariableType]
        return returned_by(bound.func, (*bound.args, *args, *bound.keywords.values()))
    if isinstance(function, type):
        return function
    if _is_runner(function):
        return _returned_by_first(args)
    if isinstance(function, MethodType):
        return returned_by(function.__func__)
    if isinstance(function, FunctionType):
        return _returned.setdefault(function, return_annotation(function))
    is_function = inspect.isroutine(function) or hasattr(function, "__wrapped__")
    return return_annotation(function if is_function else function.__call__)


def close_unused(function: object, args: Iterable[object]) -> None:
    """Keep Python from warning of the coroutine in `astep(name, wait_for, fetch(), 5)` when that step is skipped."""
    for each in args:
        if type(each) is CoroutineType and _is_runner(function) and is_unstarted(each):
            each.close()


def is_mock(value: object) -> bool:
    """Whether it is a mock of `unittest.mock`, which is not imported unless a test has done so."""
    return (module := sys.modules.get("unittest.mock")) is not None and issubclass(type(value), module.NonCallableMock)


def _is_runner(function: object) -> bool:
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    return getattr(function, "__name__", None) in _RUNNERS.get(package, ())


def is_unstarted(coroutine: Any) -> bool:
    """Whether a coroutine has been neither awaited nor closed."""
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED


def _returned_by_first(args: Iterable[object]) -> Any:
    """Return the type of what the first function or coroutine among a runner's arguments returns."""
    rest = iter(args)
    for each in rest:
        if callable(each):
            return returned_by(each, rest)
        if type(each) is CoroutineType and is_unstarted(each):
            return _returned_by_coroutine(each)
    return Any


def _returned_by_coroutine(coroutine: Any) -> Any:
    given = inspect.getcoroutinelocals(coroutine)
    owner = given.get("self")
    if callable(owner) and (coroutine.cr_code.co_name == "__call__" or is_mock(owner)):
        return returned_by(owner)  # such as what `sync_to_async` makes
    # A coroutine refers to its function, but has no attribute for it.
    functions = (each for each in gc.get_referents(coroutine) if type(each) is FunctionType)
    function = next((each for each in functions if each.__code__ is coroutine.cr_code), None)
    return Any if function is None else returned_by(function, given.values())


def _returned_by_mock(function: Any, mock: Any) -> Any:
    """Go by the function that it wraps, the signature of its spec, or else by the class of its `return_value`."""
    if (wrapped := getattr(mock, "_mock_wraps", None)) is not None:
        return returned_by(wrapped)
    signature = getattr(function, "__signature__", None) or getattr(mock, "_spec_signature", None)
    value = mock.return_value
    kind: type = type(value)  # pyright: ignore[reportUnknownVariableType]
    if isinstance(signature, inspect.Signature) and signature.return_annotation is not signature.empty:
        # An annotation may be text, and a mock has no globals. So try the modules of what it refers to.
        item: Any = next(iter(value), None) if kind in (list, tuple, set) else value
        for near in (getattr(function, "__globals__", {}).get("_checksig_"), item, mock.side_effect):
            module = sys.modules.get(getattr(near, "__module__", None) or "builtins")
            hints = SimpleNamespace(__annotations__={"return": signature.return_annotation})
            with suppress(Exception):  # evaluating an annotation may raise anything
                return get_type_hints(hints, vars(module), include_extras=True)["return"]
    return Any if value is None or is_mock(value) or mock.side_effect is not None else kind
