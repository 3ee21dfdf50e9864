"""Imports the modules that define a project's tasks and jobs."""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from echomq.django._app import ALIAS, mq
from echomq.django._framework import TASK_CLASSES, InvalidTask
from echomq.django._tasks import job_of

log: Final = logging.getLogger("echomq.worker")

_USAGE_PATTERN: Final = re.compile(rb"django[._]tasks|django import .*\btasks\b|echomq|mq\.job")

skipped: Final[dict[str, str]] = {}
"""The import errors of `tasks` modules that were skipped because they belong to other job queues, by module name."""


def import_at_startup() -> None:
    """Import the `tasks` module of every installed Django app, and the modules in EchoMQ's `imports` option."""
    for name in (f"{app.name}.tasks" for app in apps.get_app_configs() if module_has_submodule(app.module, "tasks")):
        try:
            _import(name)
        except Exception as error:
            if _mentions_tasks_or_echomq(name):
                raise
            skipped[name] = f"{type(error).__name__}: {error}"
    for name in mq.imports:
        _import(name)


def import_module_of(job_name: str) -> None:
    """Import the module that a job is named after, if it is part of an installed app and the job is not remote."""
    name = job_name.rpartition(".")[0]
    if apps.get_containing_app_config(name) is None or "__main__" in name or job_name in mq.internal_remotes:
        return
    try:
        _import(name)
    except (Exception, SystemExit) as error:
        if not (isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}.")):
            log.exception("could not import %s, so its jobs are unknown to this process", name)


def _import(name: str) -> None:
    """Import a module and register all of its tasks as jobs.

    This includes tasks declared for other backends, since `using(backend=...)` can send them to EchoMQ.
    """
    for value in tuple(vars(import_module(name)).values()):
        if ALIAS is not None and issubclass(type(value), TASK_CLASSES):  # isinstance() would evaluate lazy objects
            with suppress(InvalidTask):  # the error is raised again if the task is ever sent to EchoMQ
                job_of(value)


def _mentions_tasks_or_echomq(name: str) -> bool:
    """Whether the source of a module or package mentions Django's tasks or EchoMQ."""
    if (spec := find_spec(name)) is None:
        return False
    files = [file for folder in spec.submodule_search_locations or () for file in Path(folder).rglob("*.py")]
    return any(
        file.is_file() and _USAGE_PATTERN.search(file.read_bytes()) for file in files or [Path(spec.origin or "")]
    )
