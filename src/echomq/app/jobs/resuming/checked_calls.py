"""Catches mistakes in calls of `step`, `sleep` and the like: wrong arguments, no `await`, and blocking a loop."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final, TypeVar, cast

from echomq.helpers import interruptions

F = TypeVar("F", bound=Callable[..., object])

is_cleaning_up: Final = ContextVar("echomq_is_cleaning_up", default=False)
"""Whether the job called `step` or a similar method while an exception was being handled, in `except` or `finally`.

This is recorded when the method is called, not when its coroutine starts. The coroutine may start in another task,
where no exception is being handled.
"""


def checked(usage: str) -> Callable[[F], F]:
    """Decorate a method such as `step`, to catch wrong arguments, a missing `await` and a call that blocks the loop.

    The method's object must have `_mq` and `_memo()`. `usage` is an example of a correct call, for the error message.
    In a job with `cleanup`, an interruption waits until the method returns.
    """

    def decorate(method: F) -> F:
        is_async = inspect.iscoroutinefunction(method)

        @wraps(method)
        def call(self: Any, /, *args: object, **kwargs: object) -> object:
            if interruptions.is_allowed():
                with interruptions.Deferral():
                    return call(self, *args, **kwargs)
            is_cleaning_up.set(sys.exception() is not None)
            if not is_async:
                self._mq.warn_on_a_loop(method.__name__)
            try:
                returned = method(self, *args, **kwargs)
            except TypeError as error:
                if error.__traceback__ is None or error.__traceback__.tb_next is not None:
                    raise  # the error came from inside the method, such as from a step's function
                raise TypeError(f"{str(error).partition('.')[2]}: write {usage}") from None
            if is_async:
                self._memo().expect_await(returned, args[0] if args else next(iter(kwargs.values())))
            return returned

        return cast("F", inspect.markcoroutinefunction(call) if is_async else call)

    return decorate
