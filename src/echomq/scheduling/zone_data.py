"""Notices when the system's rules for a time zone, which Python prefers, are older than the package `tzdata`'s.

EchoMQ never switches to the package by itself, because the program's own `ZoneInfo` would then disagree with it.
"""

from __future__ import annotations

import logging
import re
import time
from contextlib import suppress
from datetime import tzinfo
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from typing import Final

from echomq.scheduling.time_zones import is_zone, offsets_between, zone
from echomq.scheduling.wall_clock import DAY

_log: Final = logging.getLogger("echomq.worker")

_VERSION_FILES: Final = ("tzdata.zi", "+VERSION")
"""The files whose first line has the version of the system's zone data. macOS has only the second one."""


@lru_cache(maxsize=1_024)  # there are about 600 zones
def warn_once_if_outdated(name: str) -> None:
    """Log `outdated_warning`, once for each zone in this process."""
    if warning := outdated_warning(name):
        _log.warning("%s", warning)


def outdated_warning(name: str) -> str | None:
    """Return a warning if `tzdata` is newer than the system's data, and gives the zone another offset within a year."""
    if name in ("", "UTC") or not is_zone(name) or (version := _system_version(name)) is None:
        return None
    from importlib.resources import files
    from zoneinfo import ZoneInfo

    with suppress(Exception):  # a missing or altered package must not stop a schedule that uses the system's data
        tzdata = import_module("tzdata")
        with (files(tzdata) / "zoneinfo" / name).open("rb") as file:
            if version < tzdata.IANA_VERSION and _differ_within_a_year(zone(name), ZoneInfo.from_file(file)):
                return (
                    f"this system's time zone data ({version}) has outdated rules for {name}, so some times there will "
                    'be wrong: upgrade that data, or set PYTHONTZPATH="" to use the Python package tzdata '
                    f"({tzdata.IANA_VERSION})"
                )
    return None


def _system_version(name: str) -> str | None:
    """Return the version of the system's data for a zone, or None if the system lacks the zone or states no version."""
    from zoneinfo import TZPATH

    for file_name in _VERSION_FILES:
        with suppress(OSError, StopIteration):
            folder = next(folder for folder in TZPATH if Path(folder, name).is_file())
            with Path(folder, file_name).open(encoding="ascii", errors="replace") as file:
                if found := re.search(r"\d{4}[a-z]+", file.readline()):
                    return found[0]
    return None


def _differ_within_a_year(old: tzinfo, new: tzinfo) -> bool:
    now = int(time.time())
    return offsets_between(old, now, now + 366 * DAY) != offsets_between(new, now, now + 366 * DAY)
