"""Decides where the exception for a timeout or a cancel may be raised in a job that has `cleanup`.

A signal handler can raise between any two instructions. EchoMQ's own calls would be left half done by that, or would
mistake a `TimeoutError` for their socket's. So they defer the exception until they return. For the side that sends the
signal, see `worker/inside_job_process/interrupter.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import wraps
from threading import get_ident
from types import GeneratorType
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

thread: int | None = None
"""The thread that runs a function with `cleanup`, until that function ends or is interrupted."""
_is_deferred = False
_generator: GeneratorType[Any, Any, Any] | None = None
_due_error: Callable[[], Exception | None]
_prepare: Callable[[Exception], BaseException]


def begin(due_error: Callable[[], Exception | None], prepare: Callable[[Exception], BaseException]) -> None:
    """Let this thread be interrupted once, as soon as `due_error` returns an error.

    `prepare` is then called with that error, and returns the exception to raise. It is not interrupted itself.
    """
    global thread, _is_deferred, _due_error, _prepare
    _is_deferred, _due_error, _prepare = False, due_error, prepare
    thread = get_ident()
    raise_if_due()


def end() -> bool:
    """Let no thread be interrupted. Return whether the thread was interrupted before."""
    global thread
    before, thread = thread, None
    return before is None


def is_allowed() -> bool:
    """Return whether the calling thread may be interrupted now."""
    return thread == get_ident() and not _is_deferred and (_generator is None or _generator.gi_running)


def raise_if_due() -> None:
    """Raise the exception that interrupts the calling thread, if there is one and it is not deferred."""
    if is_allowed() and (error := _due_error()) is not None:
        end()
        raise _prepare(error)


@contextmanager
def only_inside(generator: GeneratorType[T, Any, Any]) -> Generator[Callable[[], T]]:
    """Raise an interruption only inside `generator`, whose handlers would miss one that came between two items.

    The block must fetch the items with the yielded function, which raises a deferred interruption at the generator's
    `yield`.
    """

    def next_item() -> T:
        if thread is not None and (error := _due_error()) is not None:
            end()
            return generator.throw(_prepare(error))
        return next(generator)

    global _generator
    outer, _generator = _generator, generator
    try:
        yield next_item
    finally:
        _generator = outer
        raise_if_due()


class Deferral:
    """A block that defers an interruption to its end. With False, a block of user's code that allows it again."""

    __slots__ = ("_before", "_defers")

    def __init__(self, defers: bool = True) -> None:
        self._defers = defers

    def __enter__(self) -> None:
        self._before = _is_deferred
        _set_deferred(self._defers)

    def __exit__(self, *_: object) -> None:
        _set_deferred(self._before)


def _set_deferred(is_deferred: bool) -> None:
    global _is_deferred
    if thread == get_ident():
        _is_deferred = is_deferred
        raise_if_due()


def uninterrupted(function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function so that an interruption waits until it has returned or raised.

    The functions on the path of a send check `thread` themselves, because this wrapper would slow a send by 5 %.
    """

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        if thread is None:
            return function(*args, **kwargs)
        with Deferral():
            return function(*args, **kwargs)

    return call
