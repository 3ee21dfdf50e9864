"""Decides when a worker checks its declared schedules: when it starts, and then every few seconds.

The checks themselves are in `schedule_sync.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import cycle, islice
from typing import Final, TypeVar

from echomq.helpers.once import Once
from echomq.helpers.text import counted
from echomq.protocol import queue_index
from echomq.protocol.call import Call, Plan
from echomq.protocol.composition import one
from echomq.protocol.errors import ServerError, WireError
from echomq.protocol.stored_schedules import may_have_declared, read
from echomq.runtime.heartbeat import HEARTBEAT_S
from echomq.wire import AsyncConnector
from echomq.wire.calls import run_plan
from echomq.worker.background_task import in_background
from echomq.worker.declared_schedules.schedule_sync import Finding, ScheduleSync

T = TypeVar("T")
log: Final = logging.getLogger("echomq.worker")

_WATCH_S: Final = 2.0
_AFTER_OUTAGE_S: Final = HEARTBEAT_S
"""How long to wait before checking schedules again after an outage or a loss of data.

Until their next heartbeat, live workers would look dead.
"""
_PRIMARY_TIMEOUT_S: Final = 2.0
_SHORT_PRIMARY_TIMEOUT_S: Final = 0.5
"""The timeout for a cluster's primaries once one of them has timed out. It is short because the waits add up."""
_MAX_CONCURRENT_PLANS: Final = 500
_PER_ROUND: Final = 20
"""How many declared schedules a worker checks in each round, taking them in rotation.

A round also checks up to five times as many schedules whose last check found them `Finding.PENDING`.
"""


@asynccontextmanager
async def syncing(sync: ScheduleSync, beats: Sequence[Call[int]] = ()) -> AsyncGenerator[None]:
    """Sync the schedules on entry, and keep them in sync inside the block.

    Only a failure to connect is raised. Other failures are retried.

    `beats` are the worker's heartbeats. They are sent first, so that a worker that starts at the same time doesn't
    conclude that nobody declares these schedules.
    """
    watch = ScheduleWatch(sync)
    try:
        with suppress(ServerError):
            await watch.connect()
            await watch.run_each(map(one, beats))
        await watch.round()
        async with in_background(watch.keep_in_sync, wait_s=None):
            yield
    finally:
        await watch.close()


class ScheduleWatch:
    """Decides which schedules to check and when, and owns the connection for the checks."""

    def __init__(self, sync: ScheduleSync) -> None:
        self._sync, self._turns = sync, cycle(sync.served)
        self._conn: AsyncConnector | None = None
        self._logged = Once()
        self._silent: set[int] = set()
        """The hash slots whose primary has timed out in this round."""
        self._was_incomplete = False

    async def connect(self) -> None:
        self._conn = self._conn or await self._sync.mq.connection_factory().aconnect("schedules")

    async def close(self) -> None:
        conn, self._conn = self._conn, None
        if conn is not None:
            await conn.close()

    async def _call(self, call: Call[T]) -> T:
        """Run a call. On a cluster use a short timeout, so that an unresponsive primary delays only its own queues."""
        assert self._conn is not None
        if call.slot not in self._silent:
            seconds = _SHORT_PRIMARY_TIMEOUT_S if self._silent else _PRIMARY_TIMEOUT_S
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds if self._conn.is_cluster else None):
                    return await self._conn.run(call)
            self._silent.add(call.slot)
        raise WireError(f"{call.verb} {call.subject}: the queue's primary did not answer")

    async def run_each(self, plans: Iterable[Plan[T]]) -> list[T | BaseException]:
        """Run plans concurrently. Return each plan's result, or its server or connection error."""
        results, waiting = list[T | BaseException](), iter(plans)
        while chunk := [run_plan(plan, self._call) for plan in islice(waiting, _MAX_CONCURRENT_PLANS)]:
            results += await asyncio.gather(*chunk, return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException) and not isinstance(result, (ServerError, WireError)):
                raise result
        return results

    async def keep_in_sync(self) -> None:
        sync, went_well = self._sync, True
        try:
            while sync.served or sync.leftovers != []:
                # Poll, because there is no notification when a worker exits or older code registers a schedule.
                await asyncio.sleep(_WATCH_S if went_well else _AFTER_OUTAGE_S)
                self._silent.clear()
                went_well = await self.round()
        except Exception:
            log.exception("could not update the declared schedules")
        await self.close()

    async def round(self) -> bool:
        """Do one round: check some of the declared schedules, or search the queues if a schedule is missing.

        Return False after an outage, or if a schedule is lost.
        """
        sync, errors = self._sync, list[BaseException]()
        try:
            await self.connect()
            if Finding.LOST in sync.findings.values() or sync.leftovers is None or sync.created:
                await self._search()
                return True
            await run_plan(sync.clear_up(_PER_ROUND), self._call)
        except (ServerError, WireError) as failure:
            errors.append(failure)
        if self._conn:
            pending = (place for place, found in sync.findings.items() if found is Finding.PENDING)
            places = {*islice(self._turns, _PER_ROUND), *islice(pending, 5 * _PER_ROUND), *sync.unstarted}
            errors += filter(None, await self.run_each(map(sync.check, places)))
        # After startup, don't log connection errors here, because the consumers already report outages.
        for error in errors:
            if (sync.unstarted or isinstance(error, ServerError)) and self._logged.is_first(type(error)):
                log.error("could not update the declared schedules: %s; the worker will keep trying", error)
        return Finding.LOST not in sync.findings.values() and not any(isinstance(error, WireError) for error in errors)

    async def _search(self) -> None:
        sync, is_first = self._sync, self._sync.leftovers is None
        for may_scan in (is_first, False):
            # On a cluster, the old version of a moved schedule may be stored on a primary that doesn't answer. So give
            # up the first time that happens, and search without that primary only the second time.
            may_skip_failed = self._was_incomplete and self._conn is not None and self._conn.is_cluster
            queues, failure = await self._queues_to_search(may_scan=may_scan and not may_skip_failed)
            self._was_incomplete = failure is not None
            if not failure or may_skip_failed:
                await run_plan(sync.search(queues, is_complete=not failure), self._call)
            if failure:
                raise failure
            if not sync.created:
                break
        if is_first and (sync.served or sync.prunes):
            log.info("%s declared, %d new or changed", counted(len(sync.served), "schedule"), sync.report.changed)

    async def _queues_to_search(self, *, may_scan: bool) -> tuple[list[str], WireError | None]:
        """Return the readable queues that have schedules, and the error that made the list incomplete, if any.

        Queues that this worker doesn't serve are included if a schedule may have moved from there.
        """
        sync, (prefix, known) = self._sync, self._sync.mq.scope()
        queues = dict.fromkeys((*sync.queues, *(known if sync.declared else ())))
        # Queues that another client created are missing from the queue index, so only a scan of the keys finds them.
        # Scan only if one of this worker's schedules isn't stored yet, and so may have moved from such a queue.
        may_scan = may_scan and sync.mq.backend.test is None
        scans = may_scan and None in await self.run_each(one(read(place)) for place in sync.served)
        lists = await self.run_each(
            [queue_index.candidates() if scans else queue_index.entries()] if sync.served else ()
        )
        for listed in lists:
            if not isinstance(listed, BaseException):  # the server's ACL may not let this user list queues
                queues |= dict.fromkeys(queue for queue in listed if queue.startswith(prefix))
        answers = await self.run_each(one(may_have_declared(queue)) for queue in queues)
        failure = next((result for result in (*lists, *answers) if isinstance(result, WireError)), None)
        return [queue for queue, answer in zip(queues, answers, strict=True) if answer is True], failure
