"""Notices that a queue's primary in a cluster has stopped answering, long before its calls time out."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

CHECK_S: Final = 0.25
"""A round trip that is unanswered at two checks in a row has stalled. One check could follow a blocked event loop."""


class _RoundTrip(Protocol):
    is_back: bool


class StallWatch:
    """Calls `on_stall` when the oldest of the round trips `under_way` stalls. One timer serves many of them."""

    def __init__(self, under_way: Sequence[_RoundTrip], on_stall: Callable[[], None]) -> None:
        self._under_way = under_way
        self._on_stall = on_stall
        self._is_checking = False
        self._seen: _RoundTrip | None = None
        self.last_took_s = 0.0
        """How long the last round trip took. A primary that is always slow is not watched, or no claim would count."""

    def watch(self) -> None:
        """Called when a round trip has been sent."""
        if not self._is_checking and self.last_took_s < CHECK_S:
            self._is_checking = True
            asyncio.get_running_loop().call_later(CHECK_S, self._check)

    def _check(self) -> None:
        self._is_checking = False
        seen, self._seen = self._seen, next((trip for trip in self._under_way if not trip.is_back), None)
        if self._seen is None:
            return
        if self._seen is seen:
            self._on_stall()
        else:
            self.watch()
