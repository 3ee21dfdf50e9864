"""Reads a time zone from the package `tzdata` if that is newer than the system's data, which Python prefers.

Schedules and hours follow the newer data. A program's own datetimes keep the system's rules, so they get a warning.
"""

from __future__ import annotations

import errno
import logging
import re
from contextlib import suppress
from datetime import datetime, tzinfo
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from typing import Final

_log: Final = logging.getLogger("echomq.worker")

PASSING_ERRORS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO})
"""The errors that say nothing about a zone's name, unlike those for a folder or a name that is too long."""

_VERSION_FILES: Final = ("tzdata.zi", "+VERSION")
"""The files whose first line has the version of the system's zone data. macOS has only the second one."""


@lru_cache(maxsize=1_024)  # there are about 600 zones
def newer_zone(name: str) -> tzinfo | None:
    """Return the zone from `tzdata`, or None unless that is newer. A passing trouble raises `OSError`.

    The zone cannot be pickled, so don't return datetimes with it to the program.
    """
    from importlib.resources import files
    from zoneinfo import ZoneInfo

    try:
        if (version := _system_version(name)) and version < import_module("tzdata").IANA_VERSION:
            with (files("tzdata") / "zoneinfo" / name).open("rb") as file:
                return ZoneInfo.from_file(file, key=name)
    except Exception as error:  # a missing or altered package must not stop a schedule that the system's data can run
        if isinstance(error, OSError) and error.errno in PASSING_ERRORS:
            raise
    return None


def warn_if_outdated(name: str, when: datetime) -> None:
    """Warn, once for each zone in this process, if newer data gives `when` another offset. `name` is its zone's."""
    with suppress(OSError):
        if (newer := newer_zone(name)) and newer.utcoffset(when) != when.utcoffset():
            _warn_once(name)


@lru_cache(maxsize=1_024)
def _warn_once(name: str) -> None:
    _log.warning(
        "this system's time zone data (%s) has outdated rules for %s, so some datetimes with that ZoneInfo are wrong: "
        'upgrade that data, or set PYTHONTZPATH="" to use the Python package tzdata (%s)',
        *(_system_version(name), name, import_module("tzdata").IANA_VERSION),
    )


def _system_version(name: str) -> str | None:
    """Return the version of the system's data for a zone, or None if the system lacks the zone or states no version."""
    from zoneinfo import TZPATH

    for file_name in _VERSION_FILES:
        with suppress(FileNotFoundError, StopIteration):
            folder = next(folder for folder in TZPATH if Path(folder, name).is_file())
            with Path(folder, file_name).open(encoding="ascii", errors="replace") as file:
                if found := re.search(r"\d{4}[a-z]+", file.readline()):
                    return found[0]
    return None
