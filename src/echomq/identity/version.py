"""The package version, kept in the lowest layer so that any module can import it."""

from __future__ import annotations

__version__ = "0.4.0"


def shown_version(stated: str | None) -> str | None:
    """Return a worker's version as people should read it. Releases 0.1, 0.2 and 0.3 all call themselves 0.1.0."""
    return "before 0.4" if stated == "0.1.0" else stated
