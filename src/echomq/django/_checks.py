"""System checks of the settings and modules that a worker depends on."""

from __future__ import annotations

from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from echomq.app.schedules.django_zone import zone_warning
from echomq.django._app import ALIAS, ENTRY, OPTIONS, mq
from echomq.django._modules import skipped
from echomq.django._settings import loaded_mask, misplaced


def check_connections(**_: Any) -> list[checks.CheckMessage]:
    """Warn about persistent database connections that are reused without a health check."""
    return [
        checks.Warning(
            f"DATABASES[{alias!r}] keeps connections open, so after a database restart each stale connection will "
            "make a job fail.",
            hint='Set "CONN_HEALTH_CHECKS": True for that database.',
            id="echomq.W001",
        )
        for alias, database in connections.settings.items()
        if (database["CONN_MAX_AGE"] != 0 or database["OPTIONS"].get("pool"))
        and not database["CONN_HEALTH_CHECKS"]
        and "sqlite" not in database["ENGINE"]
    ]


def check_mask(**_: Any) -> list[checks.CheckMessage]:
    """Report an error if the `mask` option cannot be imported or is not a suitable function."""
    try:
        loaded_mask(ALIAS, OPTIONS.mask)
    except ImproperlyConfigured as error:
        return [
            checks.Error(
                str(error), hint="The admin will not show the dashboard until this is fixed.", id="echomq.E002"
            )
        ]
    return []


def check_modules(**_: Any) -> list[checks.CheckMessage]:
    """Warn about `tasks` modules that were skipped because they could not be imported."""
    hint = "If the module belongs to another job queue, add this warning to SILENCED_SYSTEM_CHECKS."
    return [
        checks.Warning(f"{name} cannot be imported, so EchoMQ skips it: {error}", hint=hint, id="echomq.W002")
        for name, error in skipped.items()
    ]


def check_options(**_: Any) -> list[checks.CheckMessage]:
    """Warn about keys that are directly in the `TASKS` entry instead of in its `OPTIONS`."""
    return [
        checks.Warning(
            f"TASKS[{ALIAS!r}] has {word!r} outside its OPTIONS, where it has no effect.",
            hint=f'Move it into "OPTIONS". The closest option names are {near}.',
            id="echomq.W003",
        )
        for word, near in misplaced(ENTRY).items()
    ]


def check_time_zone(**_: Any) -> list[checks.CheckMessage]:
    """Point out that a declared schedule ignores `TIME_ZONE`. The level is Info, so `--fail-level WARNING` passes."""
    for job in mq.jobs.values():
        for schedule in job.defaults.schedules:
            if warning := zone_warning(mq, schedule.timing, job.name):
                return [checks.Info(f"{warning[0].upper()}{warning[1:]}.", id="echomq.I001")]
    return []
