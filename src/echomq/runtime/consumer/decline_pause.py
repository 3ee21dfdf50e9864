"""Pauses a consumer's claims after it has left a job to another worker.

Declining a job costs the server more than running a short one, so at full speed it would slow the other worker down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from echomq.protocol.replies import Claimed
from echomq.runtime.consumer.slots import Slots

_PER_JOB_S: Final = 0.005
_FOR_LANE_S: Final = 0.02
"""The least pause after a job in a lane. Otherwise this consumer could fill the lane's limit again and again."""


class DeclinePause:
    """Keeps `slots` from being used for claims for a while, and then calls `wake`."""

    def __init__(self, slots: Slots, wake: Callable[[], None]) -> None:
        self._slots = slots
        self._wake = wake
        self._ends_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def extend(self, job: Claimed) -> None:
        """Begin or lengthen the pause for one declined job."""
        loop = asyncio.get_running_loop()
        self._ends_at = max(self._ends_at, loop.time()) + _PER_JOB_S
        if self._timer is not None:
            self._timer.cancel()
        self._timer = loop.call_at(max(self._ends_at, loop.time() + _FOR_LANE_S if job.group else 0), self._end)
        self._slots.pause(True)

    def _end(self) -> None:
        self._slots.pause(False)
        self._wake()
