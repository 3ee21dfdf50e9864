"""Gives each job what Django and Flask give each request: a usable database connection, and an app context of its own.

Neither framework is imported unless the app has done so.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from importlib import import_module
from typing import Any, TypeVar

from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.middleware import Layer

T = TypeVar("T")


def framework_layers() -> list[Layer]:
    """Return the outermost middleware, for the frameworks that are set up at this moment and in this context."""
    layers: list[Layer] = []
    if _django_is_set_up():
        layers.append(Layer(around=_django_connections, aaround=_django_thread))
    flask: Any = sys.modules.get("flask")
    if flask is not None and flask.has_app_context():
        layers.append(Layer(around=partial(_flask_context, flask.current_app.app_context)))
    return layers


def _flask_context(new_context: Callable[[], T], _: JobContext) -> T:
    return new_context()


def _django_is_set_up() -> bool:
    registry: Any = sys.modules.get("django.apps")
    return registry is not None and bool(registry.apps.ready)


def call_with_connections(function: Callable[[], T]) -> T:
    """Call a blocking function that a coroutine job has handed to another thread, such as a plain hook."""
    if not _django_is_set_up():
        return function()
    with _django_connections():
        return function()


@contextmanager
def _django_connections(_: JobContext | None = None) -> Generator[None]:
    """Close this thread's broken and expired connections, before and after the block."""
    _close_connections()
    try:
        yield
    finally:
        _close_connections()


@asynccontextmanager
async def _django_thread(_: JobContext) -> AsyncGenerator[None]:
    """Give a coroutine's queries a thread of their own, as Django does for an async view, and close what they open."""
    sync: Any = import_module("asgiref.sync")
    async with sync.ThreadSensitiveContext() as context:
        try:
            yield
        finally:
            if context in sync.SyncToAsync.context_to_thread_executor:  # or the job has needed no thread
                await sync.sync_to_async(_close_connections)(thread_ends=True)


def _close_connections(*, thread_ends: bool = False) -> None:
    db: Any = import_module("django.db")
    for connection in db.connections.all(initialized_only=True):
        if connection.in_atomic_block:  # somebody's transaction, such as a test's
            continue
        if thread_ends:
            connection.close()
        else:
            connection.close_if_unusable_or_obsolete()
