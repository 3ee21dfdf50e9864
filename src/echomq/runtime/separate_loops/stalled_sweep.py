"""`StalledSweep`: recovers the jobs whose leases have expired, without a consumer."""

from __future__ import annotations

from typing import Final

from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.events.observers import Telemetry, hub
from echomq.runtime.maintenance.lapse_sweep import LIMIT, LapseSweep
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.runtime.periodic_loop import Loop

INTERVAL_MS: Final = 30_000


class StalledSweep(Loop):
    """Sweeps for expired leases at every beat, as a consumer does. `watch` receives the events for stalled jobs."""

    def __init__(
        self,
        dial: ConnectionFactory,
        queue: str,
        *,
        beat_ms: int = INTERVAL_MS,
        max_stalled: int = 1,
        limit: int = LIMIT,
        watch: Telemetry = hub,
    ) -> None:
        super().__init__(dial, queue, "stalled", beat_ms=beat_ms)
        self._parent_deaths = ParentDeaths(queue, watch)
        self._sweep = LapseSweep(self._parent_deaths, max_stalled=max_stalled, limit=limit)

    async def beat(self) -> None:
        """Recover every job whose lease has expired, and count the stall against the job."""
        conn = await self.conn()
        await self._sweep.run(conn)
        await self._parent_deaths.report(conn)
