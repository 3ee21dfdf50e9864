"""Reads the entry of `TASKS` that uses EchoMQ's backend."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib import import_module
from typing import Any, Final, cast

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from echomq.api import EchoMQ
from echomq.app.did_you_mean import nearest
from echomq.app.payload.lazy_imports import signature_of
from echomq.wire.url import redacted

BACKEND: Final = "echomq.django.Backend"

_SWITCHES: Final = {"enqueue_on_commit": True, "outbox": False, "eager": False}
"""The backend's own boolean options, with their defaults. All other options except `mask` go to `EchoMQ`."""
_KNOWN: Final = (*inspect.signature(EchoMQ).parameters, *_SWITCHES, "mask")


@dataclass(frozen=True, slots=True)
class Options:
    """The parsed `OPTIONS` of one entry in Django's `TASKS` setting."""

    app: dict[str, Any]
    """The keyword arguments for the `EchoMQ` constructor."""
    enqueue_on_commit: bool
    outbox: bool
    eager: bool
    mask: object
    """The `mask` option as configured. `loaded_mask` imports and validates it."""


def own_entry() -> tuple[str | None, Mapping[str, Any]]:
    """Return the alias and entry in `TASKS` that use EchoMQ's backend, or None and an empty mapping if none does.

    The entry is replaced in the settings with an equal one that hides its password.
    """
    tasks: Mapping[str, Mapping[str, Any]] = getattr(settings, "TASKS", {})
    aliases = [alias for alias, entry in tasks.items() if entry.get("BACKEND") == BACKEND]
    if len(aliases) > 1:
        raise ImproperlyConfigured(
            f"TASKS uses {BACKEND} for {' and '.join(map(repr, aliases))}, but a project can have only one EchoMQ "
            "backend: keep one alias, and list all queues in its QUEUES"
        )
    aliases = aliases or [alias for alias, entry in tasks.items() if _is_subclass(str(entry.get("BACKEND")))]
    if not aliases:
        return None, {}
    alias = aliases[0]
    entry = _with_hidden_password(tasks[alias])
    settings.TASKS = {**tasks, alias: entry}
    return alias, entry


class _Url(str):
    """A URL whose `repr` has no password."""

    __slots__ = ()

    def __repr__(self) -> str:
        return repr(redacted(self))


def _with_hidden_password(entry: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of an entry in which Django's error reports, which print every setting, find no password.

    Django hides the option `password` by itself, but only in a plain `dict`.
    """
    options = dict(entry.get("OPTIONS", {}))
    if isinstance(options.get("url"), str):
        options["url"] = _Url(options["url"])
    return {**entry, "OPTIONS": options}


def _is_subclass(path: str) -> bool:
    """Guess whether the backend at `path` subclasses EchoMQ's, from whether its module imports `echomq.django`.

    The class itself cannot be inspected yet, because `Backend` needs the app, which is still being created. For a
    subclass, that circular import shows in one of two ways: its module is still being imported, or importing its module
    fails at `echomq.django`.
    """
    module, _, name = path.rpartition(".")
    try:
        return not hasattr(found := import_module(module), name) and getattr(found.__spec__, "_initializing", False)
    except Exception as error:  # noqa: BLE001  (Django reports it when the backend is used)
        return isinstance(error, ImportError) and (error.name or "").startswith("echomq.django")


def options_of(alias: str | None, entry: Mapping[str, Any]) -> Options:
    """Parse an entry's `OPTIONS`. Raises `ImproperlyConfigured` for an unknown, misplaced or invalid option."""
    given, is_subclass = {**_SWITCHES, **entry.get("OPTIONS", {})}, entry.get("BACKEND") != BACKEND
    for key in entry:
        if key not in ("BACKEND", "QUEUES", "OPTIONS") and (not is_subclass or str(key).lower() in _KNOWN):
            near = nearest(str(key).lower(), _KNOWN)
            raise misconfigured(alias, f'{key!r} has no effect outside "OPTIONS": move it there; nearest: {near}')
    if is_subclass:  # a subclass may have keys and options of its own
        given = {word: value for word, value in given.items() if word in _KNOWN}
    for word, value in given.items():
        if word not in _KNOWN:
            raise misconfigured(alias, f"unknown option {word!r}; nearest: {nearest(str(word).lower(), _KNOWN)}")
        if word in _SWITCHES and not isinstance(value, bool):
            raise misconfigured(alias, f"{word} must be True or False, not {value!r:.200}")
    if given["outbox"] and not given["enqueue_on_commit"]:
        raise misconfigured(
            alias,
            '"outbox": True conflicts with "enqueue_on_commit": False, because the outbox always sends after the '
            "commit: remove one of them",
        )
    switches = {word: given.pop(word) for word in _SWITCHES}
    mask = given.pop("mask", None)
    return Options(given, mask=mask, **switches)


def loaded_mask(alias: str | None, given: object) -> Callable[[str, Any], object] | None:
    """Return the mask of the admin's dashboard. Its module may need models, so call this once Django is set up."""
    if given is None:
        return None
    try:
        mask = import_string(given) if isinstance(given, str) else given
    except Exception as error:  # importing the mask's module may raise anything
        raise misconfigured(alias, f"the mask {given!r:.200} cannot be imported: {error}") from error
    if not callable(mask) or inspect.iscoroutinefunction(mask) or not _takes_two(mask):
        wanted = "a plain function that takes an argument's name and value, or the dotted path of one"
        raise misconfigured(alias, f"mask must be {wanted}, not {given!r:.200}")
    return cast("Callable[[str, Any], object]", mask)


def _takes_two(function: Callable[..., object]) -> bool:
    try:
        signature = signature_of(function)
    except ValueError:  # it has no signature, like most classes written in C
        return False
    try:
        signature.bind("name", "value")
    except TypeError:
        return False
    return True


def misconfigured(alias: str | None, why: object) -> ImproperlyConfigured:
    """Build the `ImproperlyConfigured` error for an invalid `TASKS` entry."""
    return ImproperlyConfigured(f"TASKS[{alias!r}]: {why}")
