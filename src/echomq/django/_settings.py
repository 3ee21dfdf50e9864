"""Reads the entry of `TASKS` that uses EchoMQ's backend."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from echomq.app.did_you_mean import nearest
from echomq.app.echomq import EchoMQ

BACKEND: Final = "echomq.django.Backend"

_SWITCHES: Final = {"enqueue_on_commit": True, "outbox": False}
"""The options that are not those of `EchoMQ`, with their defaults."""
_KNOWN: Final = (*inspect.signature(EchoMQ).parameters, *_SWITCHES)


@dataclass(frozen=True, slots=True)
class Options:
    """The `OPTIONS` of one entry."""

    app: dict[str, Any]
    """The keywords for `EchoMQ`."""
    enqueue_on_commit: bool
    outbox: bool


def own_entry() -> tuple[str | None, Mapping[str, Any]]:
    """Return the alias that uses the backend, and its entry. Without one, these are None and empty."""
    tasks: Mapping[str, Mapping[str, Any]] = getattr(settings, "TASKS", {})
    aliases = [alias for alias, entry in tasks.items() if entry.get("BACKEND") == BACKEND]
    if len(aliases) > 1:
        raise ImproperlyConfigured(
            f"TASKS uses {BACKEND} for {' and '.join(map(repr, aliases))}, but a project has one EchoMQ: keep one "
            "alias, and list all queues in its QUEUES"
        )
    return (aliases[0], tasks[aliases[0]]) if aliases else (None, {})


def options_of(alias: str | None, entry: Mapping[str, Any]) -> Options:
    """Split an entry's `OPTIONS`. Raises `ImproperlyConfigured` for an unknown one, or a switch that is no bool."""
    given = {**_SWITCHES, **entry.get("OPTIONS", {})}
    for word, value in given.items():
        if word not in _KNOWN:
            raise misconfigured(alias, f"there is no option {word!r}; nearest: {nearest(str(word).lower(), _KNOWN)}")
        if word in _SWITCHES and not isinstance(value, bool):
            raise misconfigured(alias, f"{word} must be True or False, not {value!r:.200}")
    if given["outbox"] and not given["enqueue_on_commit"]:
        raise misconfigured(alias, "the outbox sends after the commit: leave out either it or enqueue_on_commit")
    switches = {word: given.pop(word) for word in _SWITCHES}
    return Options(given, **switches)


def misconfigured(alias: str | None, why: object) -> ImproperlyConfigured:
    """Build the error for a wrong entry."""
    return ImproperlyConfigured(f"TASKS[{alias!r}]: {why}")
