"""Notices that a queue's primary in a cluster has stopped answering, long before its calls time out."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

CHECK_S: Final = 0.25


class _RoundTrip(Protocol):
    is_back: bool
    sent_at: float


class SilenceWatch:
    """Calls `on_silent` when the oldest of the round trips `under_way` is overdue. One timer serves many of them.

    It must be unanswered at two checks in a row, because one check could follow a blocked event loop. And it must have
    taken twice as long as the last one, or a primary that is always slow would always count as silent.
    """

    def __init__(self, under_way: Sequence[_RoundTrip], on_silent: Callable[[], None]) -> None:
        self._under_way = under_way
        self._on_silent = on_silent
        self._is_checking = False
        self._seen: _RoundTrip | None = None
        self.last_took_s = 0.0

    def watch(self) -> None:
        """Called when a round trip has been sent."""
        if not self._is_checking:
            self._is_checking = True
            asyncio.get_running_loop().call_later(CHECK_S, self._check)

    def _check(self) -> None:
        self._is_checking = False
        seen, self._seen = self._seen, next((trip for trip in self._under_way if not trip.is_back), None)
        if self._seen is None:
            return
        if self._seen is seen and asyncio.get_running_loop().time() - self._seen.sent_at > 2 * self.last_took_s:
            self._on_silent()
        else:
            self.watch()
