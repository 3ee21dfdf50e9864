"""Counts the functions that keep running in threads after their timeout, over all the consumers that share slots."""

from __future__ import annotations


class TimedOutThreads:
    """Counts the functions that keep running after their timeout. `slots` is the most that one queue may use."""

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0

    @property
    def hold_every_slot(self) -> bool:
        """Whether the worker is stuck: a queue may start no job until a timed-out function returns."""
        return self.count >= self.slots
