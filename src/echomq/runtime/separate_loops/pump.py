"""`Pump`: promotes due jobs, fires schedules, delivers the outbox and purges dead jobs, without a consumer."""

from __future__ import annotations

import asyncio
from typing import Final

from echomq.protocol.discovery import clock
from echomq.protocol.validation import integer
from echomq.protocol.verbs import jobs
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.events.observers import Telemetry, hub
from echomq.runtime.events.publisher import published
from echomq.runtime.maintenance.chores import Chore, Chores
from echomq.runtime.maintenance.due_timer import PROMOTE_BATCH
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.runtime.periodic_loop import BEAT_MS, Loop
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import AsyncConnector

_PROMOTING_S: Final = 0.1
"""How long a backlog of due jobs is promoted before the due schedules get a turn."""


async def advance(conn: AsyncConnector, queue: str, batch: int, schedules: ScheduleRunner) -> tuple[int, int]:
    """Promote all due jobs, `batch` per call, and fire due schedules. Return the server's time, and how many fired."""
    loop, fired = asyncio.get_running_loop(), 0
    while True:
        fire_at = loop.time() + _PROMOTING_S
        while (has_more := await conn.run(jobs.promote(queue, batch)) >= batch) and loop.time() < fire_at:
            pass
        now_ms = await conn.run(clock(queue))
        fired += await schedules.fire(conn, now_ms) + await schedules.fire_simultaneous(conn, now_ms)
        if not has_more:
            return now_ms, fired


class Pump(Loop):
    """Runs the maintenance of a queue that has no consumer, except for recovering stalled jobs.

    `watch` receives the events for the runs of schedules that the pump enqueues, and for the parents that die because
    of its deliveries. With `events` these are also published (protocol §10).

    A pump makes no job pending while it deletes a pile of dead jobs. It applies the queue's limits on dead jobs without
    waiting for their `on_dead` callbacks to be enqueued.
    """

    def __init__(
        self,
        dial: ConnectionFactory,
        queue: str,
        *,
        beat_ms: int = BEAT_MS,
        batch: int = PROMOTE_BATCH,
        watch: Telemetry = hub,
        events: bool = False,
    ) -> None:
        super().__init__(dial, queue, "pump", beat_ms=beat_ms)
        self._batch = integer("batch", batch, least=1)
        watch = published(watch, self.submit) if events else watch
        self._schedules = ScheduleRunner(queue, watch=watch)
        self._chores = Chores(ParentDeaths(queue, watch), beat_ms=beat_ms, schedules=self._schedules)
        self.outbox = self._chores.outbox
        """The queue's outbox, with counts of delivered and rejected entries."""

    async def beat(self) -> None:
        """Promote due jobs, fire due schedules and deliver the outbox. Every thirtieth beat also purges dead jobs."""
        conn = await self.conn()
        now_ms, _ = await advance(conn, self._queue, self._batch, self._schedules)
        self._schedules.review.note_clock(now_ms)
        self._chores.beat(asyncio.get_running_loop().time())
        self._chores.plan(Chore.DELIVER_OUTBOX, Chore.FINISH_FLOWS)
        await self._chores.run(conn)
