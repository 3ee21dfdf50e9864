"""Limits that only end a hang grow with the machine's load, so that they do not fail work that waits for a core."""

from __future__ import annotations

import os

_MOST_TIMES = 5


def stretched(seconds: float) -> float:
    """Return a limit times the number of processes that have shared a core lately, between once and five times."""
    return seconds * min(max(os.getloadavg()[0] / (os.cpu_count() or 1), 1), _MOST_TIMES)
