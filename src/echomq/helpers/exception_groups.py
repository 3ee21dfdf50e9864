"""Finds the exceptions in an exception group, and those that have led to an exception.

For how a group decides a job's outcome, see app/jobs/deciding_error.py. Both files check `type(error)` instead of using
isinstance(), because an exception can override `__class__`.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import Final, cast

_TASK_GROUP_MESSAGES: Final = ("unhandled errors in a TaskGroup", "Exceptions from Trio nursery", "")
"""The messages that asyncio, anyio, Trio and `except*` give their groups. They affect texts, but never an outcome."""
_MAX_ERRORS: Final = 100


class ControlFlow(BaseException):
    """Base class of the exceptions that end a run without being errors, such as `Snooze`."""


def leaves_of(error: BaseException, *, only_task_groups: bool = False) -> list[BaseException]:
    """Return the exceptions in a group, at any depth and in order, or else `[error]`.

    A subclass of a group has a meaning of its own, so it is not opened.
    """
    leaves, unread = list[BaseException](), [error]
    while unread:
        found = cast("BaseExceptionGroup[BaseException]", unread.pop())
        is_group = type(found) is ExceptionGroup or type(found) is BaseExceptionGroup
        if is_group and (not only_task_groups or found.message in _TASK_GROUP_MESSAGES):
            unread += reversed(found.exceptions)
        else:
            leaves.append(found)
    return leaves


def is_real_error(error: BaseException) -> bool:
    """Return False for an exception such as `Snooze`."""
    return not issubclass(type(error), ControlFlow)


def errors_to_name(error: BaseException) -> list[BaseException]:
    """Return a task group's real errors, or all its exceptions if none is real. For anything else, return `[error]`."""
    leaves = leaves_of(error, only_task_groups=True)
    return list(filter(is_real_error, leaves)) or leaves


def with_causes(error: BaseException) -> list[BaseException]:
    """Return the error, followed by its causes and the members of any exception groups."""
    errors = [error]
    with suppress(BaseException):  # inspecting a user's exception may raise anything
        for found in islice(errors, _MAX_ERRORS):
            related = (*getattr(found, "exceptions", ()), found.__cause__ or found.__context__)
            errors += (other for other in related if isinstance(other, BaseException))
    return errors[:_MAX_ERRORS]
