"""Limits that only end a hang grow with the machine's load, so that they do not fail work that waits for a core."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

_MOST_TIMES = 5


def stretched(seconds: float) -> float:
    """Return a limit times the number of processes that have shared a core lately, between once and five times."""
    return seconds * min(max(os.getloadavg()[0] / (os.cpu_count() or 1), 1), _MOST_TIMES)


def polling_pauses(seconds: float, what: str) -> Iterator[float]:
    """Yield the pauses between the polls of one wait, and raise `TimeoutError` once it has lasted `stretched(seconds)`.

    The pauses grow with the wait, which leaves the processor to the work that is awaited.
    """
    began = time.monotonic()
    while (waited := time.monotonic() - began) < stretched(seconds):
        yield min(max(0.002, waited / 20), 0.05)
    raise TimeoutError(f"{what}: not within {waited:.1f} s")
