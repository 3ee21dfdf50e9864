"""Runs a worker's `ScheduleSync`: when it starts, and then every few seconds."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import cycle, islice
from typing import Final

from echomq.app.worker.schedule_sync import Finding, ScheduleSync
from echomq.protocol import queue_index
from echomq.protocol.call import Call
from echomq.protocol.errors import ServerError, WireError
from echomq.protocol.stored_schedules import may_have_declared, read
from echomq.runtime.maintenance.heartbeat import HEARTBEAT_S
from echomq.wire import AsyncConnector

log: Final = logging.getLogger("echomq.worker")

_WATCH_S: Final = 2.0
_SETTLE_S: Final = HEARTBEAT_S
"""After an outage or a loss of data, live workers look dead until their next heartbeat."""
_PER_ROUND: Final = 20
"""How many schedules a round checks in turn. It checks five times as many of those that are pending."""


@asynccontextmanager
async def syncing(sync: ScheduleSync, beats: Sequence[Call[int]] = ()) -> AsyncGenerator[None]:
    """Sync on entry, and keep in sync inside the block. Only a failure to connect is raised; the rest is tried again.

    The worker's `beats` go first, so that nobody who starts at the same time takes its schedules for abandoned.
    """
    watch = ScheduleWatch(sync)
    try:
        with suppress(ServerError):
            await (await watch.connection()).run_many(beats)
        await watch.round()
        task = asyncio.create_task(watch.run())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])
    finally:
        await watch.close()


class ScheduleWatch:
    """Decides what to check when, and owns the connection for it."""

    def __init__(self, sync: ScheduleSync) -> None:
        self._sync, self._turns = sync, cycle(sync.served)
        self._conn: AsyncConnector | None = None
        self._rounds_with_cancelled = 0
        self._logged: set[type[BaseException]] = set()

    async def connection(self) -> AsyncConnector:
        self._conn = self._conn or await self._sync.mq.connection_factory().aconnect("schedules")
        return self._conn

    async def close(self) -> None:
        conn, self._conn = self._conn, None
        if conn is not None:
            await conn.close()

    async def run(self) -> None:
        sync, is_calm = self._sync, True
        try:
            while sync.served or sync.leftovers != []:
                # Nobody announces that a worker has gone, or what older code registers.
                await asyncio.sleep(_WATCH_S if is_calm else _SETTLE_S)
                is_calm = await self.round()
        except Exception:
            log.exception("the declared schedules cannot be brought up to date")
        await self.close()

    async def round(self) -> bool:
        """Check some schedules, or search if one is missing. Return False after an outage, or if one was lost."""
        sync, errors = self._sync, list[object]()
        findings = set(sync.findings.values())
        self._rounds_with_cancelled = self._rounds_with_cancelled + 1 if Finding.CANCELLED in findings else 0
        # A cancel is far likelier than a move by an older EchoMQ, so that search gets ever rarer.
        searches = Finding.LOST in findings or self._rounds_with_cancelled.bit_count() == 1
        try:
            if searches or sync.leftovers is None or sync.created:
                await self._search()
                return True
            await (await self.connection()).run(sync.clear_up(_PER_ROUND))
        except (ServerError, WireError) as failure:
            errors.append(failure)
        if conn := self._conn:  # each by itself, so that one queue's failure holds up no other
            pending = (place for place, found in sync.findings.items() if found is Finding.PENDING)
            places = {*islice(self._turns, _PER_ROUND), *islice(pending, 5 * _PER_ROUND), *sync.unstarted}
            errors += await asyncio.gather(*(conn.run(sync.check(place)) for place in places), return_exceptions=True)
        for error in (each for each in errors if isinstance(each, BaseException)):
            if not isinstance(error, (ServerError, WireError)):
                raise error
            # The consumers report an outage.
            if type(error) not in self._logged and (sync.unstarted or isinstance(error, ServerError)):
                self._logged.add(type(error))
                log.error("the declared schedules were not brought up to date: %s; it keeps trying", error)
        return Finding.LOST not in sync.findings.values() and not any(isinstance(each, WireError) for each in errors)

    async def _search(self) -> None:
        sync, conn, is_first = self._sync, await self.connection(), self._sync.leftovers is None
        await conn.run(sync.search(await self._queues_to_search(conn, may_scan=is_first)))
        if sync.created:
            await conn.run(sync.search(await self._queues_to_search(conn, may_scan=False)))
        if is_first and (sync.served or sync.prunes):
            log.info("%d schedules are declared, %d new or changed", len(sync.served), sync.report.changed)

    async def _queues_to_search(self, conn: AsyncConnector, *, may_scan: bool) -> list[str]:
        """Return the readable queues with schedules. Those of other workers count if one may have moved from there."""
        sync, (prefix, known) = self._sync, self._sync.mq.scope()
        queues = dict.fromkeys((*sync.queues, *(known if sync.declared else ())))
        is_new = None in await conn.run_many([*map(read, sync.served)])
        if sync.served:
            # Only a scan finds the queues of older versions, which is worth it for a schedule that is new here.
            scans = may_scan and is_new and sync.mq.backend.trial is None
            with suppress(ServerError):  # a user who may not list queues
                listed = await conn.run(queue_index.candidates() if scans else queue_index.entries())
                queues |= dict.fromkeys(each for each in listed if each.startswith(prefix))
        answers = await conn.run_many([may_have_declared(queue) for queue in queues])
        for answer in answers:
            if isinstance(answer, WireError):
                raise answer
        return [queue for queue, answer in zip(queues, answers, strict=True) if answer is True]
