"""Counts the functions that keep running in threads after their timeout, over all the consumers that share slots."""

from __future__ import annotations

from weakref import WeakKeyDictionary


class TimedOutThreads:
    """How many of a worker's `slots` such functions hold."""

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0

    @property
    def hold_every_slot(self) -> bool:
        """Whether the worker is stuck: it can start no job until one of them returns."""
        return self.count >= self.slots


_shared = WeakKeyDictionary[object, TimedOutThreads]()


def timed_out_threads(shared: object, slots: int) -> TimedOutThreads:
    """Return the one count of all consumers that have the same `SharedConcurrency`."""
    return _shared.setdefault(shared, TimedOutThreads(slots))


def count_in(shared: object, count: TimedOutThreads) -> None:
    """Have the consumers that will get this `SharedConcurrency` use a count that exists already."""
    _shared[shared] = count
