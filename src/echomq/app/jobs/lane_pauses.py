"""Tracks the lanes that jobs in this process have paused, so that the worker starts no more jobs from them.

The server only stops further claims. `worker/execution/start_rules.py` releases a job that is already claimed.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Final

_MAX_LANES: Final = 10_000


class LanePauses:
    """When each lane was last paused, in monotonic seconds. Thread-safe."""

    def __init__(self) -> None:
        self._paused_at = OrderedDict[tuple[str, str], float]()
        self.on_pause: Callable[[str, str], None] | None = None
        """Called with the queue and the lane after each pause. A job process uses it to notify its worker."""

    def add(self, queue: str, lane: str) -> None:
        """Record a pause that the server has just confirmed."""
        self._paused_at[queue, lane] = monotonic()
        self._paused_at.move_to_end((queue, lane))
        if len(self._paused_at) > _MAX_LANES:
            self._paused_at.popitem(last=False)
        if self.on_pause is not None:
            self.on_pause(queue, lane)

    def has_pause_since(self, queue: str, lane: str, since: float) -> bool:
        return self._paused_at.get((queue, lane), -inf) >= since


lane_pauses: Final = LanePauses()
