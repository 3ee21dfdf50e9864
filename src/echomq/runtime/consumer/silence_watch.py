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
    """Calls `on_silent` when the oldest round trip in `under_way` is overdue. One timer serves many round trips.

    A round trip is overdue if it is unanswered at two consecutive checks, because a single check could follow a blocked
    event loop. It must also have taken twice as long as the previous round trip, or a primary that is always slow would
    always count as unresponsive.
    """

    def __init__(self, under_way: Sequence[_RoundTrip], on_silent: Callable[[], None]) -> None:
        self._under_way = under_way
        self._on_silent = on_silent
        self._is_checking = False
        self._seen: _RoundTrip | None = None
        self.last_took_s = 0.0

    def watch(self) -> None:
        """Start the periodic check unless it is running. Call this after sending a round trip."""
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
