"""Finds the type of a step's value from its function's return annotation.

For how the value is stored, see `step_values.py`.
"""

from __future__ import annotations

import gc
import inspect
from collections.abc import Iterable
from functools import partial
from types import CoroutineType, FunctionType, MethodType
from typing import Any, Final
from weakref import WeakKeyDictionary

from echomq.app.jobs.resuming import step_mocks
from echomq.app.payload.return_values import return_annotation

_RUNNERS: Final = {
    "asyncio": ("to_thread", "wait_for", "shield", "run", "run_in_executor"),
    "uvloop": ("run_in_executor",),
    "anyio": ("run_sync",),
    "starlette": ("run_in_threadpool",),
}
"""Functions such as `asyncio.to_thread`, which only run another function or coroutine and return its value.

The keys are package names.
"""

_return_types = WeakKeyDictionary[FunctionType, Any]()
"""A cache of return types, since resolving an annotation is a tenth of a step's cost.

The keys are weak, because a closure holds its job's data.
"""


def returned_by(function: Any, args: Iterable[object] = ()) -> Any:
    """Return the type that `function` returns when called with `args`. For a class, that is the class itself."""
    if type(function) is FunctionType and (known := _return_types.get(function)) is not None:
        return known
    if (mock := step_mocks.mock_behind(function)) is not None:
        return step_mocks.returned_by_mock(function, mock, returned_by)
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
        return _return_types.setdefault(function, return_annotation(function))
    is_function = inspect.isroutine(function) or hasattr(function, "__wrapped__")
    return return_annotation(function if is_function else function.__call__)


def close_unused(function: object, args: Iterable[object]) -> None:
    """Close the coroutines among a skipped step's arguments, so that Python doesn't warn that they were never awaited.

    An example is `fetch()` in `astep(name, wait_for, fetch(), 5)`.
    """
    for arg in args:
        if type(arg) is CoroutineType and _is_runner(function) and is_unstarted(arg):
            arg.close()


def _is_runner(function: object) -> bool:
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    return getattr(function, "__name__", None) in _RUNNERS.get(package, ())


def is_unstarted(coroutine: Any) -> bool:
    """Whether a coroutine has been neither awaited nor closed."""
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED


def _returned_by_first(args: Iterable[object]) -> Any:
    """Return the return type of the first function or coroutine among the arguments of a runner such as `to_thread`."""
    rest = iter(args)
    for arg in rest:
        if callable(arg):
            return returned_by(arg, rest)
        if type(arg) is CoroutineType and is_unstarted(arg):
            return _returned_by_coroutine(arg)
    return Any


def _returned_by_coroutine(coroutine: Any) -> Any:
    given = inspect.getcoroutinelocals(coroutine)
    owner = given.get("self")
    if callable(owner) and (coroutine.cr_code.co_name == "__call__" or step_mocks.is_mock(owner)):
        return returned_by(owner)  # such as the wrapper that `sync_to_async` returns
    # A coroutine refers to its function but has no attribute for it, so find the function through `gc`.
    functions = (referent for referent in gc.get_referents(coroutine) if type(referent) is FunctionType)
    function = next((candidate for candidate in functions if candidate.__code__ is coroutine.cr_code), None)
    return Any if function is None else returned_by(function, given.values())
