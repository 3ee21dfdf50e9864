"""Reads a worker's `concurrency`: a number, `auto`, or `auto:N` with a maximum."""

from __future__ import annotations

import logging
import re
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import integer
from echomq.worker.execution import django_connections

log: Final = logging.getLogger("echomq.worker")

CONCURRENCY: Final = 10
MAX_CONCURRENCY: Final = 100_000
AUTO_MAX: Final = 200
"""The maximum number of slots for `auto` without `:N`."""
_DJANGO_AUTO_MAX: Final = 25
"""The maximum if Django has no connection pool. Three such workers take 75 of PostgreSQL's default 100 connections."""

_AUTO: Final = re.compile(r"auto(?::([0-9]{1,20}))?")


def slot_range(concurrency: int | str, pool: int | None = None) -> tuple[int, int]:
    """Return the minimum and maximum number of slots.

    With `auto`, the minimum is raised to `pool`, the number of job processes, as far as the maximum allows.
    """
    if not isinstance(concurrency, str):
        slots = integer("concurrency", concurrency, least=1, most=MAX_CONCURRENCY)
        return slots, slots
    if (auto := _AUTO.fullmatch(concurrency)) is None:
        raise InvalidInputError(
            f"concurrency must be an integer, 'auto', or 'auto:N' for at most N jobs at once, not {concurrency!r:.200}"
        )
    most = integer("N in concurrency auto:N", int(auto[1] or AUTO_MAX), least=1, most=MAX_CONCURRENCY)
    return min(max(CONCURRENCY, pool or 0), most), most


def plain_auto_max(least: int) -> int:
    """Return the maximum for `auto` without `:N`, which is never below `least`, and log it if Django lowers it.

    Call this after the startup hooks, which may set up Django.
    """
    if least >= AUTO_MAX or not django_connections.has_database_without_pool():
        return AUTO_MAX
    most = max(_DJANGO_AUTO_MAX, least)
    log.info(
        "concurrency auto means auto:%d here, because Django has a database without a connection pool, and each "
        "running job may hold a connection: to choose another maximum, write auto:N, where N times the number of "
        "worker processes stays well below the database's connection limit",
        most,
    )
    return most


def advised_max(current: int, wanted: int) -> int:
    """Return the number of slots to suggest to a worker that has `current` slots and could keep `wanted` busy."""
    if current < _DJANGO_AUTO_MAX and django_connections.has_database_without_pool():
        return min(wanted, _DJANGO_AUTO_MAX)
    return min(wanted, MAX_CONCURRENCY)
