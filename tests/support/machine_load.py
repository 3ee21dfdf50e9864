"""Scales the timeouts that guard against hangs by the machine's load, so that tests don't fail on a busy machine."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

_MOST_TIMES = 5


def stretched(seconds: float) -> float:
    """Return `seconds` multiplied by the load average per core, with a factor between 1 and 5."""
    return seconds * min(max(os.getloadavg()[0] / (os.cpu_count() or 1), 1), _MOST_TIMES)


def polling_pauses(seconds: float, what: str) -> Iterator[float]:
    """Yield the pauses between the polls of one wait, and raise `TimeoutError` once it has lasted `stretched(seconds)`.

    The pauses grow with the wait, which leaves the processor to the work that is awaited.
    """
    began = time.monotonic()
    while (waited := time.monotonic() - began) < stretched(seconds):
        yield min(max(0.002, waited / 20), 0.05)
    raise TimeoutError(f"{what}: not within {waited:.1f} s")
