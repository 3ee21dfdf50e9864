"""Checks whether a user's callable is async or yields, and whether a value must be awaited."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from types import CoroutineType
from typing import Any, Final, TypeGuard

_PLAIN: Final = frozenset({type(None), bool, int, float, str, list, tuple, dict})


def is_async(function: object) -> bool:
    """Return whether calling `function` creates a coroutine."""
    if inspect.iscoroutinefunction(function):
        return True
    call = getattr(function, "__call__", None)  # noqa: B004  (its kind matters, not whether it exists)
    return inspect.iscoroutinefunction(call)


def yields(function: Callable[..., object]) -> bool:
    """Return whether `function` is a plain or async generator function, possibly behind decorators or `partial`."""
    try:
        inner: object = inspect.unwrap(function, stop=is_generator_function)
    except ValueError:  # a proxy that has every attribute seems to wrap functions without end
        return False
    if isinstance(inner, partial):
        return yields(inner.func)
    return is_generator_function(inner) or is_generator_function(inspect.unwrap(type(inner).__call__))


def is_generator_function(function: object) -> bool:
    """Return whether `function` itself is a plain or async generator function."""
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def is_awaitable(value: object) -> TypeGuard[Awaitable[Any]]:
    """Return whether `value` is awaitable, even if inspecting it raises."""
    try:
        return type(value) is CoroutineType or (type(value) not in _PLAIN and inspect.isawaitable(value))
    except BaseException:  # noqa: BLE001  (a user's class may raise anything)
        return False
