"""The project's `EchoMQ` instance, created from the Django settings."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import TYPE_CHECKING, Any, Final, cast

from django.conf import global_settings, settings
from django.utils.module_loading import import_string

from echomq.api import TIMEOUT, EchoMQ
from echomq.app.app_loader import TARGETS
from echomq.app.time_arguments import Seconds
from echomq.django._settings import BACKEND, misconfigured, options_of, own_entry
from echomq.identity.errors import EchoMQError
from echomq.timetables.time_zones import is_zone

if TYPE_CHECKING:
    from echomq.testing.drain import Drained
    from echomq.testing.eager_mode import Eager

TARGET: Final = "echomq.django:mq"

ALIAS, ENTRY = own_entry()
OPTIONS: Final = options_of(ALIAS, ENTRY)


def _create() -> EchoMQ:
    queues: list[str] = []
    for given in (ENTRY.get("QUEUES", ["default"] if ENTRY else []), OPTIONS.app.get("queues", [])):
        if isinstance(given, str):
            raise misconfigured(ALIAS, f"the queues must be a list of names, not a string; write [{given!r:.200}]")
        queues += given
    options: dict[str, Any] = {"keep_info": True, **OPTIONS.app, "queues": queues}
    if options.get("tz") is None:
        options["tz"] = _project_zone()
    try:
        return EchoMQ(**options)
    except EchoMQError as error:
        raise misconfigured(ALIAS, error) from None


def _project_zone() -> str | None:
    """Return the `TIME_ZONE` that the project has set, or None if it is no IANA name, as for the machine's zone."""
    name = settings.TIME_ZONE
    if name == global_settings.TIME_ZONE and not settings.is_overridden("TIME_ZONE"):
        return "UTC"  # Django's default is Chicago, which the project has not chosen
    return name if name and is_zone(name) else None


mq: Final = _create()
"""The project's `EchoMQ`, made from the `TASKS` setting. Commands take it as `echomq.django:mq`."""
TARGETS[mq] = TARGET
_eager: Final[list[Eager]] = []
"""The eager-mode context that was entered because of the `eager` option, if any."""


@cache
def sender_of_signals() -> type:
    """Return the backend class that the project has configured, which is the sender of the task signals."""
    return cast("type", import_string(ENTRY.get("BACKEND", BACKEND)))


def follow_eager_setting() -> None:
    """Turn eager mode on or off to match the current settings.

    In eager mode, plain jobs see a test's uncommitted rows. Async jobs don't, because they have another connection.
    """
    entry = getattr(settings, "TASKS", {}).get(ALIAS, {})
    if entry.get("BACKEND") != ENTRY.get("BACKEND"):
        return
    is_wanted = entry.get("OPTIONS", {}).get("eager") is True
    if is_wanted and not _eager:
        # Imported late, because a program that only sends jobs does not need the runtime.
        from echomq.testing.always_eager import AlwaysEager

        _eager.append(AlwaysEager(mq).__enter__())
    # Turn eager mode off, unless `mq.testing()` has replaced the eager-mode context that was entered here.
    elif not is_wanted and mq.backend.eager in _eager:
        _eager.pop().__exit__(None, None, None)


def drain(
    *,
    queues: Iterable[str] | None = None,
    retries: bool = False,
    schedules: bool = False,
    raise_errors: bool = False,
    timeout: Seconds | None = TIMEOUT,
) -> Drained:
    """Inside `mq.testing()`, run the ready jobs and tasks one at a time, on the test's own database connections.

    Args:
        queues: Run only the jobs of these queues. Default: all of the test's queues.
        retries: Retry the jobs that fail in this drain at once, until they complete or are dead.
        schedules: First register the declared schedules, as a starting worker does.
        raise_errors: Raise the jobs' errors at the end: a single one directly, several as an `ExceptionGroup`.
        timeout: Raise `DrainTimeoutError` after this long. None means no limit. Default: 60 seconds.
    """
    return mq.drain_blocking(
        queues=queues, retries=retries, schedules=schedules, raise_errors=raise_errors, concurrency=1, timeout=timeout
    )
