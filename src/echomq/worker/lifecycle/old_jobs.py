"""Keeps recycling from multiplying the concurrency: a recycled worker's last jobs use its successor's slots.

The old worker reports its unfinished jobs to the supervisor, which adds up those of all old workers with that number,
and tells the current one. Each message has the number of jobs by queue.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from echomq.runtime.consumer.consumer import Consumer
from echomq.worker.background_task import in_background

_POLL_S: Final = 0.02


@asynccontextmanager
async def reporting_unfinished_jobs(
    consumers: Mapping[str, Consumer], report: Callable[[dict[str, int]], None]
) -> AsyncGenerator[None]:
    """Report the jobs of a worker that has stopped claiming: now, and whenever they change until the block has ended.

    A job that has timed out has ended, even if its thread runs on.
    """

    def count(queues: Iterable[str]) -> dict[str, int]:
        return {queue: jobs for queue in queues if (jobs := len(consumers[queue].internal_jobs_in_slots()))}

    async def keep_reporting(reported: dict[str, int]) -> None:
        while reported:
            await asyncio.sleep(_POLL_S)
            if (jobs := count(reported)) != reported:
                report(reported := jobs)

    report(first := count(consumers))
    async with in_background(partial(keep_reporting, first)):
        yield
    report(count(first))  # now, because a shutdown hook may block the event loop


class OldJobs:
    """The jobs that the workers before this one still run, by queue."""

    def __init__(self, jobs: Mapping[str, int]) -> None:
        self._jobs = jobs
        self._counted = Counter[Consumer]()
        self._on_update: Callable[[], object] = lambda: None

    def update(self, jobs: Mapping[str, int]) -> None:
        """Take the supervisor's new numbers. Safe in any thread."""
        self._jobs = jobs
        with suppress(RuntimeError):  # the loop is closed
            self._on_update()

    def count_in(self, consumers: Mapping[str, Consumer], then: Callable[[], None] = lambda: None) -> None:
        """Count the jobs in the slots of these consumers and call `then`, now and after each update."""
        loop = asyncio.get_running_loop()
        self._on_update = lambda: loop.call_soon_threadsafe(self._count, consumers, then)
        self._count(consumers, then)

    def _count(self, consumers: Mapping[str, Consumer], then: Callable[[], None]) -> None:
        before, self._counted = self._counted, Counter[Consumer]()
        for queue, jobs in self._jobs.items():
            # After SIGHUP, new code may no longer serve an old job's queue.
            self._counted[consumers.get(queue) or next(iter(consumers.values()))] += jobs
        for consumer in before | self._counted:
            consumer.internal_count_old_jobs(self._counted[consumer])
        then()
