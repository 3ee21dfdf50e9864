"""Re-exports names from `django.tasks`, and supports projects that also use its backport `django_tasks`.

A project may use both packages at once, as Wagtail does. Both read `TASKS`, but they define separate classes. The
backend's exceptions therefore inherit from both packages' exceptions, and it sends both packages' signals.
"""

from __future__ import annotations

import logging
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from django.dispatch import Signal

from echomq.integrations.extras import needs

with needs("django"):  # an older Django lacks these modules
    from django.tasks import base
    from django.tasks.backends.base import BaseTaskBackend
    from django.utils.json import normalize_json

_PACKAGES: Final = [name for name in ("django.tasks", "django_tasks") if find_spec(name)]

__all__ = [
    "INVALID_TASK_CLASSES",
    "RESULT_CLASSES",
    "TASK_CLASSES",
    "BaseTaskBackend",
    "InvalidTask",
    "TaskResultDoesNotExist",
    "TaskResultMismatch",
    "base",
    "has_receivers",
    "normalize_json",
    "reset_backport",
    "signals",
]


def _from_packages(module: str, *names: str) -> tuple[Any, ...]:
    """Return, for each installed tasks package, the first of `names` that its submodule `module` defines."""
    modules = [import_module(f"{package}.{module}") for package in _PACKAGES]
    return tuple(next(getattr(loaded, name) for name in names if hasattr(loaded, name)) for loaded in modules)


def _exception(name: str, classes: tuple[type[Exception], ...] = ()) -> type[Exception]:
    return type(name, classes or _from_packages("exceptions", name), {"__module__": __name__})


TASK_CLASSES: Final = _from_packages("base", "Task")
RESULT_CLASSES: Final = _from_packages("base", "TaskResult")
INVALID_TASK_CLASSES: Final[tuple[type[Exception], ...]] = _from_packages(
    "exceptions", "InvalidTask", "InvalidTaskError"
)
InvalidTask: Final = _exception("InvalidTask", INVALID_TASK_CLASSES)
TaskResultDoesNotExist: Final = _exception("TaskResultDoesNotExist")
TaskResultMismatch: Final = _exception("TaskResultMismatch")


def reset_backport() -> None:
    """Make the backport reload `TASKS`. It only does so automatically if it is an installed app."""
    if "django_tasks" in _PACKAGES:
        import_module("django_tasks.signals").clear_tasks_handlers(setting="TASKS")


def signals(name: str) -> list[Signal]:
    """Return the signal of this name from `django.tasks` and from its backport.

    A package is skipped if its signals module was never imported, since its signals can then have no receivers.
    """
    modules = (sys.modules.get(f"{package}.signals") for package in _PACKAGES)
    return [getattr(module, name) for module in modules if module is not None]


def has_receivers(name: str) -> bool:
    """Return whether anything would notice the signal of this name, for a task that has not failed.

    Each package connects a receiver of its own, which only logs at the level INFO. If the undocumented
    `Signal.receivers` can't be understood, the answer is True.
    """
    for package in _PACKAGES:
        if (module := sys.modules.get(f"{package}.signals")) is not None:
            try:
                for (receiver_id, _), *_ in getattr(module, name).receivers:
                    if receiver_id != id(getattr(module, f"log_{name}")) or module.logger.isEnabledFor(logging.INFO):
                        return True
            except AttributeError, TypeError, ValueError:
                return True
    return False
