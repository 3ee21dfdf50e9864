"""All that steps know about `unittest.mock`: a test may use a mock as a step's function, or get one as its value."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from types import FunctionType, NoneType, SimpleNamespace
from typing import Any, Final, get_type_hints

TYPE_NAME: Final = "Mock"
"""Stored in place of a value that is a mock, which is what a mock returns unless it is told otherwise."""


def is_mock(value: object) -> bool:
    """Whether it is a mock of `unittest.mock`, which is not imported unless a test has done so."""
    return (module := sys.modules.get("unittest.mock")) is not None and issubclass(type(value), module.NonCallableMock)


def mock_behind(function: object) -> object | None:
    """Return the mock that `function` is, or that it calls because `autospec` made it. None for any other function."""
    mock = vars(function).get("mock") if type(function) is FunctionType else function
    return mock if is_mock(mock) else None


def restored_mock(annotation: Any) -> object:
    """Return the value of a step that was stored as `TYPE_NAME`."""
    return None if annotation is NoneType else import_module("unittest.mock").MagicMock()


def returned_by_mock(function: Any, mock: Any, returned_by: Callable[[Any], Any]) -> Any:
    """Return a mock's return type: that of the function it wraps, of its spec, or else of its `return_value`."""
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
