"""Cached tracebacks equal Python's own, and the cache is bounded and keeps no frame alive."""

from __future__ import annotations

import gc
import sys
import traceback
import weakref
from collections.abc import Callable

import pytest

from echomq.helpers import tracebacks
from echomq.helpers.tracebacks import stack_of, traceback_text


def caught(function: Callable[..., object], *args: object) -> BaseException:
    try:
        function(*args)
    except BaseException as error:  # noqa: BLE001
        return error
    raise AssertionError("it did not raise")


def divide(n: int) -> float:
    return 1 / (n - 1) + 1 / (n - 2)  # the same line fails in two columns


def recurse(n: int) -> float:
    return recurse(n - 1) if n > 1 else divide(n)


def with_cause(n: int) -> None:
    error = RuntimeError(f"run {n}")
    error.add_note(f"note {n}\nin two lines")
    raise error from caught(divide, n)


def with_context(n: int) -> None:
    try:
        divide(n)
    except ZeroDivisionError:
        if n == 1:
            raise KeyError(n) from None
        raise KeyError(n)  # noqa: B904


def group(n: int) -> None:
    inner = ExceptionGroup("inner", [KeyError(number) for number in range(20)])
    raise BaseExceptionGroup("outer", [caught(with_cause, n), inner, caught(with_context, n)])


def cycle(n: int) -> None:
    first, second = caught(divide, n), caught(with_cause, n)
    first.__cause__, second.__cause__ = second, first
    raise first


def syntax_error(n: int) -> None:
    compile(f"x = ({n} +", "<text>", "exec")


def misspelled(n: int) -> object:
    return getattr(n, "reel" if n == 1 else "imog")


def equal_code_in_another_file(n: int) -> None:
    exec(compile("1 / 0", f"<file {n}>", "exec"))


@pytest.mark.parametrize("limit", [None, 1])
@pytest.mark.parametrize(
    "function",
    [
        *(divide, with_cause, with_context, group, cycle, syntax_error, misspelled, equal_code_in_another_file),
        lambda n: recurse(10 * n),
    ],
)
def test_traceback_text_equals_format_exception(
    function: Callable[[int], object], limit: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    for n in (1, 2, 1):
        error = caught(function, n)
        with monkeypatch.context() as patch:
            patch.setattr(sys, "tracebacklimit", limit, raising=False)
            cached, expected = traceback_text(error, error.__traceback__), "".join(traceback.format_exception(error))
        assert cached == expected


def test_cached_stack_is_shared_and_keeps_no_local_variable_alive() -> None:
    class Local:
        pass

    def fail(_: Local) -> None:
        raise KeyError

    local = Local()
    reference, stack = weakref.ref(local), stack_of(caught(fail, local).__traceback__)
    del local
    gc.collect()
    assert reference() is None
    assert stack_of(caught(fail, Local()).__traceback__) is stack


def test_cache_holds_a_bounded_number_of_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracebacks, "_MAX_FRAMES", 20)
    tracebacks._stacks.clear()
    for depth in range(1, 30):
        stack_of(caught(recurse, depth).__traceback__)
        assert sum(map(len, tracebacks._stacks.values())) <= 20
