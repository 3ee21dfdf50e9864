"""Limits a log line to the first time that its cause occurs."""

from __future__ import annotations


class Once:
    """Remembers which causes have been reported. It never forgets one, so use it only for a small set of causes."""

    __slots__ = ("_seen",)

    def __init__(self) -> None:
        self._seen = dict[object, object]()

    def is_first(self, cause: object = None) -> bool:
        """Return True on the first call with this cause, and False from then on."""
        this_call = object()
        return self._seen.setdefault(cause, this_call) is this_call  # one step, so that only one thread is first
