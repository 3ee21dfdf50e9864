"""Lets one idle worker beat for all that serve the same queues (protocol §12.2).

A worker whose beat leaves nothing to do announces that, and those who hear it skip their own. Nobody is elected and
nothing is handed over: whatever keeps the announcement from coming, each worker beats within a beat of the last one.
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
"""Up to this many workers all beat, since announcements would save next to nothing."""

# In beats. Whoever announced comes first again, and the others are spread out, so that few step in at once.
_AGAIN: Final = 0.75
_STEP_IN: Final = 0.85
_EARLY: Final = 0.02
"""A timer may fire so much too soon."""

_ANNOUNCE: Final = script("announce_upkeep")


class SharedUpkeep:
    """One worker's part. Workers beat for each other if they agree in `queue`, `beat_ms` and `kind`.

    Times are seconds on the event loop's clock.
    """

    def __init__(self, queue: str, kind: Iterable[object], worker: str, beat_ms: int) -> None:
        digest = blake2b(repr((beat_ms, *kind)).encode(), digest_size=8).hexdigest()
        self.channel = keys(queue).upkeep(digest)
        self.is_subscribed = False
        self.until = 0.0
        """When this worker has to beat, unless another announcement comes first."""
        self._worker = worker.encode(errors="replace")
        self._beat_s = beat_ms / 1_000
        self._patience_s = self._beat_s * (_STEP_IN + (1 - _STEP_IN) * crc32(self._worker) / 2**32)
        args = (self._worker, max(beat_ms // 2, 1))
        self._call = Call("announce upkeep", (self.channel,), args, ignored, _ANNOUNCE, subject=queue)

    def hear(self, worker: bytes) -> None:
        if worker != self._worker:
            self.until = asyncio.get_running_loop().time() + self._patience_s

    def is_done(self, now: float) -> bool:
        """Return whether a recent announcement stands for a beat at `now`."""
        return now < self.until - _EARLY * self._beat_s

    def announce(self, conn: AsyncConnector, began_at: float, workers: int) -> bool:
        """Announce a beat that left nothing to do, if any of the queue's `workers` needs that. Return whether so."""
        if workers <= FEW or not self.is_subscribed or self.is_done(began_at):
            return False
        self.until = began_at + _AGAIN * self._beat_s
        with suppress(EchoMQError):
            conn.submit(self._call, ordered=False).add_done_callback(ignore_outcome)
        return True
