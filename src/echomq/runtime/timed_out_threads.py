"""Counts the functions that keep running in threads after their timeout, over all the consumers that share slots."""

from __future__ import annotations

from weakref import WeakKeyDictionary


class TimedOutThreads:
    """Counts how many of a worker's `slots` are occupied by functions that keep running after their timeout."""

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0

    @property
    def hold_every_slot(self) -> bool:
        """Whether the worker is stuck: it can start no job until a timed-out function returns."""
        return self.count >= self.slots


_shared = WeakKeyDictionary[object, TimedOutThreads]()


def timed_out_threads(shared: object, slots: int) -> TimedOutThreads:
    """Return the counter that is shared by all consumers with the same `SharedConcurrency`."""
    return _shared.setdefault(shared, TimedOutThreads(slots))


def count_in(shared: object, count: TimedOutThreads) -> None:
    """Make the consumers that will use this `SharedConcurrency` share the existing counter `count`."""
    _shared[shared] = count
