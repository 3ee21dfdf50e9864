"""Warns about schedules that keep skipping runs because an earlier run is unfinished."""

from __future__ import annotations

from contextlib import suppress
from time import monotonic
from typing import Final

from echomq.protocol.errors import EchoMQError
from echomq.protocol.views import blocked_schedules
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

_CHECK_S: Final = 1.0
_REPEAT_S: Final = 3_600.0
_MAX_WARNINGS_PER_HOUR: Final = 20


class BlockedWarning:
    """Warns about up to 20 blocked schedules of a queue, each at most once an hour."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._check_at = 0.0
        self._warned_at: dict[str, float] = {}

    async def check(self, conn: AsyncConnector) -> None:
        """Warn about blocked schedules. Call this when a due schedule has created no job."""
        if (now := monotonic()) < self._check_at:
            return
        self._check_at = now + _CHECK_S
        self._warned_at = {name: at for name, at in self._warned_at.items() if now - at < _REPEAT_S}
        with suppress(EchoMQError):  # the next skipped run checks again
            for schedule in await conn.run(blocked_schedules.read(self._queue)):
                if schedule.name not in self._warned_at and len(self._warned_at) < _MAX_WARNINGS_PER_HOUR:
                    self._warned_at[schedule.name] = now
                    log.warning("queue %s: %s", self._queue, schedule.text)
                    if len(self._warned_at) == _MAX_WARNINGS_PER_HOUR:
                        log.warning(
                            "queue %s: more schedules may be blocked, but only %d are logged per hour",
                            self._queue,
                            _MAX_WARNINGS_PER_HOUR,
                        )
