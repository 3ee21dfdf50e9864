"""Estimates how many short jobs a queue, or a whole worker, finishes per second."""

from __future__ import annotations

from math import exp
from typing import Final

_MEMORY_S: Final = 0.03
"""The time constant of the moving average."""


class Pace:
    """A moving average of jobs per second. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._per_second = self._counted_at = 0.0

    def count(self, jobs: int, now: float) -> None:
        """Add jobs that have just finished."""
        self._per_second, self._counted_at = self.per_second(now) + jobs / _MEMORY_S, now

    def per_second(self, now: float) -> float:
        """Return the current estimate."""
        elapsed_s = max(now - self._counted_at, 0.0)  # the clock jumps back at the end of freezegun's `freeze_time`
        return self._per_second * exp(-elapsed_s / _MEMORY_S)
