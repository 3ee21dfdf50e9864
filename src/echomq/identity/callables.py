"""Tells what calling a user's object will give."""

from __future__ import annotations

import inspect


def is_async(function: object) -> bool:
    """Return whether calling `function` creates a coroutine."""
    if inspect.iscoroutinefunction(function):
        return True
    call = getattr(function, "__call__", None)  # noqa: B004  (its kind matters, not whether it exists)
    return inspect.iscoroutinefunction(call)
