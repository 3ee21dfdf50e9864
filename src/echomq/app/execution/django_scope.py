"""Gives a job what a request has in Django besides its database connections: the script prefix and cache clients.

Django keeps both in the context, and each job has a new one.

For the connections, see `django_connections.py`.
"""

from __future__ import annotations

from collections import deque
from importlib import import_module
from typing import Any, Self


def set_script_prefix() -> None:
    """Have `reverse()` honour `FORCE_SCRIPT_NAME` in this thread or task."""
    if (prefix := import_module("django.conf").settings.FORCE_SCRIPT_NAME) is not None:
        import_module("django.urls").set_script_prefix(prefix)


class DjangoScope:
    """The block around all jobs of a worker. Each has the cache clients of an earlier job to itself."""

    def __init__(self) -> None:
        self._has_prefix = import_module("django.conf").settings.FORCE_SCRIPT_NAME is not None
        self._caches: Any = import_module("django.core.cache").caches
        self._idle = deque[dict[str, Any]]()
        self._shared = self._clients()
        """Those from before the first job, which every coroutine inherits."""

    def __call__(self, _: object) -> Self:
        return self

    def __enter__(self) -> None:
        if self._has_prefix:
            set_script_prefix()
        try:
            clients = self._idle.pop()
        except IndexError:
            return
        for alias, client in clients.items():
            self._caches[alias] = client

    def __exit__(self, *_: object) -> None:
        if clients := {alias: each for alias, each in self._clients().items() if each is not self._shared.get(alias)}:
            for client in clients.values():
                client.close()  # as after a request: each backend decides whether its connection lasts
            self._idle.append(clients)

    def _clients(self) -> dict[str, Any]:
        # The public `all()` gives no aliases. Without this private name, each job makes its own clients.
        made = getattr(self._caches, "_connections", None)
        return {alias: each for alias in self._caches.settings if (each := getattr(made, alias, None)) is not None}
