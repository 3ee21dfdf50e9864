"""Gives a job the script prefix and the cache clients that a Django request has.

Django stores both in context variables, and each job runs in a new context.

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
    """The context manager around each job in a Django app. It sets the script prefix and provides cache clients.

    A job reuses the cache clients of a job that has ended, and no other job uses them meanwhile.
    """

    def __init__(self) -> None:
        self._has_prefix = import_module("django.conf").settings.FORCE_SCRIPT_NAME is not None
        self._caches: Any = import_module("django.core.cache").caches
        self._idle = deque[dict[str, Any]]()
        self._shared = self._clients()
        """The cache clients that existed before the first job, which every coroutine inherits."""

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
        if clients := {
            alias: client for alias, client in self._clients().items() if client is not self._shared.get(alias)
        }:
            for client in clients.values():
                client.close()  # as after a request, the backend decides whether to keep its connection
            self._idle.append(clients)

    def _clients(self) -> dict[str, Any]:
        # Use Django's private `_connections`, because the public `caches.all()` does not return aliases. If the
        # attribute is missing, each job creates its own cache clients.
        made = getattr(self._caches, "_connections", None)
        return {alias: client for alias in self._caches.settings if (client := getattr(made, alias, None)) is not None}
