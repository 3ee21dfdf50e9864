"""Lets one idle worker do the upkeep for all workers that serve the same queues (protocol §12.2).

A worker whose beat leaves nothing to do announces that, and the workers that receive the announcement skip their own
beat. There is no election and no handover: if announcements stop for any reason, every worker beats within one beat
interval of the last announcement.
"""

from __future__ import annotations

import asyncio
from binascii import crc32
from collections.abc import Iterable
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.protocol.keys import keys
from echomq.protocol.replies import ignored
from echomq.protocol.scripts import script
from echomq.wire import AsyncConnector
from echomq.wire.connectors.async_connection import ignore_outcome

FEW: Final = 3
"""With up to this many workers, every worker runs its own beats, since announcements would save almost nothing."""

# The delays until the next beat, as fractions of a beat. The worker that made the last announcement has the shortest
# delay. The other workers are staggered, so that few of them take over at once.
_ANNOUNCER_DELAY: Final = 0.75
_MIN_TAKEOVER_DELAY: Final = 0.85
_TIMER_TOLERANCE: Final = 0.02
"""How early a timer may fire, as a fraction of a beat."""

_ANNOUNCE: Final = script("announce_upkeep")


class SharedUpkeep:
    """One worker's side of the shared upkeep. Workers share beats if they have the same `queue`, `beat_ms` and `kind`.

    Times are seconds on the event loop's clock.
    """

    def __init__(self, queue: str, kind: Iterable[object], worker: str, beat_ms: int) -> None:
        digest = blake2b(repr((beat_ms, *kind)).encode(), digest_size=8).hexdigest()
        self.channel = keys(queue).upkeep(digest)
        self.is_subscribed = False
        self.until = 0.0
        """When this worker must run its next beat, unless another announcement arrives first."""
        self._worker = worker.encode(errors="replace")
        self._beat_s = beat_ms / 1_000
        self._takeover_delay_s = self._beat_s * (
            _MIN_TAKEOVER_DELAY + (1 - _MIN_TAKEOVER_DELAY) * crc32(self._worker) / 2**32
        )
        args = (self._worker, max(beat_ms // 2, 1))
        self._call = Call("announce upkeep", (self.channel,), args, ignored, _ANNOUNCE, subject=queue)

    def hear(self, worker: bytes) -> None:
        if worker != self._worker:
            self.until = asyncio.get_running_loop().time() + self._takeover_delay_s

    def is_done(self, now: float) -> bool:
        """Return whether a recent announcement makes a beat at `now` unnecessary."""
        return now < self.until - _TIMER_TOLERANCE * self._beat_s

    def announce(self, conn: AsyncConnector, began_at: float, workers: int) -> bool:
        """Tell the other workers that this worker's beat left nothing to do, so that they can skip their beats.

        Nothing is sent if the queue has only a few `workers`. Return whether the announcement was sent.
        """
        if workers <= FEW or not self.is_subscribed or self.is_done(began_at):
            return False
        self.until = began_at + _ANNOUNCER_DELAY * self._beat_s
        with suppress(EchoMQError):
            conn.submit(self._call, ordered=False).add_done_callback(ignore_outcome)
        return True
