"""Warms a worker's process pool before the worker claims jobs, and reports load failures in its heartbeats."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from echomq.app.app import App
from echomq.app.errors import StartupError
from echomq.helpers.text import cut
from echomq.identity.errors import EchoMQError
from echomq.runtime.heartbeat import HEARTBEAT_S, Heartbeat
from echomq.worker.child_processes.process_pool import ProcessPool
from echomq.worker.execution.lifespan import needs_of

log: Final = logging.getLogger("echomq.worker")

_UNREGISTER_S: Final = 1.0


class PoolLoading:
    """Tracks the loading of the job processes of a worker that serves `queues`."""

    def __init__(self, mq: App, queues: Sequence[str], pool: ProcessPool) -> None:
        self._mq = mq
        self._queues = queues
        self._pool = pool
        self._is_warming = False

    async def warm_or_raise(self) -> None:
        """Wait until every job process has loaded. Raises `StartupError` if one fails."""
        self._begin()
        while not self._pool.is_warm:
            await self._pool.wait_for_change(None)
            for error in self._pool.errors().values():
                raise StartupError(error)

    async def warm_with_retries(self, heartbeats: Sequence[Heartbeat]) -> None:
        """Wait until every job process has loaded. Meanwhile, tell health checks why the worker does not claim."""
        self._begin()
        self._is_warming = True
        try:
            while not self._pool.is_warm:
                with suppress(EchoMQError):  # the next heartbeat may get through
                    for heartbeat in heartbeats:
                        await self._mq.arun(heartbeat.beat())
                await self._pool.wait_for_change(0 if self._pool.is_warm else HEARTBEAT_S)
        except asyncio.CancelledError:
            with suppress(EchoMQError, TimeoutError):
                async with asyncio.timeout(_UNREGISTER_S):
                    for heartbeat in heartbeats:
                        await self._mq.arun(heartbeat.unregister())
            raise
        self._is_warming = False

    def report(self) -> dict[str, object]:
        """Return the extra heartbeat fields for when job processes have not loaded (protocol §2, workers)."""
        if not (errors := self._pool.errors()) and not self._is_warming:
            return {}
        failed = {needs for needs in errors if not self._pool.has_loaded(needs)}
        jobs = dict(self._mq.names).items()
        names = [name for name, job in jobs if self._is_warming or (job.defaults.process and needs_of(job) in failed)]
        problem = ", and ".join(sorted(set(errors.values()))) or "the job processes are still loading"
        return {"load_problem": cut(problem, 500), "cannot_run": sorted(names)}

    def _begin(self) -> None:
        jobs = [job for job in self._mq.jobs.values() if job.defaults.process and job.queue in self._queues]
        if jobs:
            log.info("the job processes are loading; the worker will claim no jobs until all of them are ready")
        self._pool.keep_warm(map(needs_of, jobs))
