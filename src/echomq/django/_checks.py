"""System checks of the settings that a worker depends on."""

from __future__ import annotations

from typing import Any

from django.core import checks
from django.db import connections


def check_connections(**_: Any) -> list[checks.CheckMessage]:
    """Warn of database connections that are used again without being tested."""
    return [
        checks.Warning(
            f"DATABASES[{alias!r}] keeps connections open, so each of them fails a job after the database restarts.",
            hint='Set "CONN_HEALTH_CHECKS": True there.',
            id="echomq.W001",
        )
        for alias, database in connections.settings.items()
        if (database["CONN_MAX_AGE"] != 0 or database["OPTIONS"].get("pool"))
        and not database["CONN_HEALTH_CHECKS"]
        and "sqlite" not in database["ENGINE"]
    ]
