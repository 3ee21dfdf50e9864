"""The maintenance that a consumer runs in the background, so that no job waits for it.

It delivers the outbox, enqueues owed callbacks, purges dead jobs, reports dead parents and sends heartbeats. One
asyncio task runs whatever is due, in sequence. Work that fails is retried with backoff.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from echomq.protocol.verbs.flows import finish_interrupted
from echomq.runtime.maintenance.dead_retention import RETAIN_BEATS, Retention
from echomq.runtime.maintenance.flow_outbox import Outbox
from echomq.runtime.maintenance.heartbeat import HEARTBEAT_S, Heartbeat
from echomq.runtime.maintenance.owed_callbacks import CallbackMaker, OwedCallbacks
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.runtime.maintenance.schedule_review import ScheduleReview
from echomq.runtime.maintenance.schedule_runner import ScheduleRunner
from echomq.runtime.periodic_loop import pause_after, pauses_after_failures
from echomq.wire import AsyncConnector

OUTBOX_BEATS: Final = 2
"""Beats between routine outbox checks. This keeps an idle worker below three commands per second."""

CALLBACK_BEATS: Final = 10
"""Beats between routine checks for owed callbacks, and for flows whose sender died."""

_OWED: Final = frozenset({"schedules", "outbox", "callbacks", "flows"})


class BackgroundTasks:
    """One consumer's background tasks. Times are seconds on the event loop's clock."""

    def __init__(
        self,
        queue: str,
        heartbeat: Heartbeat | None,
        *,
        beat_ms: int,
        on_done: Callable[[], None] | None = None,
        make_callback: CallbackMaker | None = None,
        parent_deaths: ParentDeaths | None = None,
    ) -> None:
        self.parent_deaths = parent_deaths
        self.outbox = Outbox(queue, parent_deaths=parent_deaths)
        self.callbacks = None if make_callback is None else OwedCallbacks(queue, make_callback)
        self.retention = Retention(queue)
        self._queue = queue
        self._name = f"{queue}:background"
        self._heartbeat = heartbeat
        self._backoff = pauses_after_failures(beat_ms)
        self._on_done = on_done
        self._beats = 0
        self._heartbeat_at = 0.0
        self._due: dict[str, Callable[[AsyncConnector], Awaitable[Any]]] = {}
        self._failures: dict[str, int] = {}
        self._retry_at: dict[str, float] = {}
        self._task: asyncio.Task[None] | None = None
        self.has_deliveries = False
        """This worker's parent notices or owed callbacks are still outstanding. `on_done` is called afterwards."""
        self.is_checking = False
        """A routine check for what other workers left is unfinished. `on_done` is called when it ends or fails."""

    @property
    def needs_beat(self) -> bool:
        """Whether work is waiting for a retry, or the last heartbeat will need correcting."""
        heartbeat = self._heartbeat
        return bool(self._due) or (heartbeat is not None and (heartbeat.lists_jobs or heartbeat.is_misleading))

    def plan_deliveries(self) -> None:
        """Plan the work that follows a job's death or a new notice in the outbox."""
        self.has_deliveries = True
        if self.parent_deaths:
            self._due["parent_deaths"] = self.parent_deaths.report
        self._due["outbox"] = self.outbox.deliver
        self.plan_callbacks()

    def plan_callbacks(self) -> None:
        if self.callbacks is not None:
            self._due["callbacks"] = self.callbacks.admit

    def plan_retention(self) -> None:
        self._due["retention"] = self.retention.apply
        self._due["dead_pile"] = self.retention.warn_of_pile

    def plan_review(self, review: ScheduleReview, on_moved: Callable[[], None]) -> None:
        """Plan the review's next step, if it has one. The other tasks get their turn between steps."""

        async def step(conn: AsyncConnector) -> None:
            if review.is_due and await review.step(conn):
                on_moved()
            self.plan_review(review, on_moved)

        if review.is_due:
            self._due["schedules"] = step
            self.is_checking = True

    def plan_fires(self, schedules: ScheduleRunner, server_ms: Callable[[float], int], next_ms: int | None) -> None:
        """Plan to prepare the coming fires, in steps. `server_ms` converts a time to the server's clock."""
        loop = asyncio.get_running_loop()

        async def step(conn: AsyncConnector) -> None:
            if await schedules.prepared.step(conn, server_ms(loop.time())):
                self._due["fires"] = step

        if next_ms is not None and schedules.should_prepare(server_ms(loop.time()), next_ms):
            self._due["fires"] = step

    def plan_heartbeat(self) -> None:
        if self._heartbeat is not None:
            self._due["heartbeat"] = self._send_heartbeat

    def beat(self, now: float) -> None:
        """Plan the routine work that is due at this beat."""
        count, self._beats = self._beats, self._beats + 1
        if count % OUTBOX_BEATS == 0:
            self._due["outbox"] = self.outbox.deliver
            self.is_checking = True
        if count % CALLBACK_BEATS == 0:
            self._due["flows"] = self._finish_flows
            self.plan_callbacks()
        if count % RETAIN_BEATS == 0:
            self.plan_retention()
        if self._heartbeat is not None and (now >= self._heartbeat_at or self._heartbeat.is_misleading):
            self._heartbeat_at = now + HEARTBEAT_S
            self._due["heartbeat"] = self._send_heartbeat

    def start_due(self, conn: AsyncConnector, now: float) -> None:
        if self._due and self._next(now) is not None and (self._task is None or self._task.done()):
            self._task = asyncio.get_running_loop().create_task(self._run_due(conn), name=f"echomq {self._name}")

    async def join(self) -> None:
        if self._task is not None:
            await asyncio.wait((self._task,))

    async def cancel(self) -> None:
        """Cancel the work in progress. Another worker can safely repeat it."""
        if self._task is not None:
            self._task.cancel()
            await self.join()

    async def sign_off(self, conn: AsyncConnector) -> None:
        """Finish the work caused by the last settlements, and unregister the worker."""
        await self.join()
        if self.parent_deaths is not None:
            await self.parent_deaths.report(conn)
        if "outbox" in self._due:
            await self.outbox.deliver(conn)
        if self.callbacks is not None and "callbacks" in self._due:
            await self.callbacks.admit(conn)
        if self._heartbeat is not None and self._beats:
            await conn.run(self._heartbeat.unregister())

    async def _finish_flows(self, conn: AsyncConnector) -> None:
        await conn.run(finish_interrupted(self._queue))

    async def _send_heartbeat(self, conn: AsyncConnector) -> None:
        assert self._heartbeat is not None
        await conn.run(self._heartbeat.beat())

    def _next(self, now: float) -> str | None:
        return next((name for name in self._due if now >= self._retry_at.get(name, 0.0)), None)

    async def _run_due(self, conn: AsyncConnector) -> None:
        loop = asyncio.get_running_loop()
        while (name := self._next(loop.time())) is not None:
            work = self._due.pop(name)
            try:
                await work(conn)
                self._failures.pop(name, None)
                if (self.has_deliveries or self.is_checking) and not self._due.keys() & _OWED:
                    self.has_deliveries = False
                    self._end_check()
            except Exception as error:  # noqa: BLE001  (it is logged, and the jobs go on)
                self._due.setdefault(name, work)
                failures = self._failures[name] = self._failures.get(name, 0) + 1
                pause_ms = pause_after(self._name, error, failures, self._backoff)
                self._retry_at[name] = loop.time() + pause_ms / 1_000
                self._end_check()

    def _end_check(self) -> None:
        self.is_checking = False
        if self._on_done is not None:
            self._on_done()
