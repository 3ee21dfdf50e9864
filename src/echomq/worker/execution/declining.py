"""Decides what becomes of a job that this worker cannot run: it waits for another worker, or it is dead.

The job waits for as long as a live worker can run it. Otherwise the limits in `unknown_jobs.py` apply. For the side of
the worker that can run the job, see `runtime/consumer/recalls.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Final, TypeAlias

from echomq.app.app import App
from echomq.app.payload.encoding import decode, first_due_ms
from echomq.helpers.once import Once
from echomq.helpers.text import counted, cut
from echomq.identity.errors import EchoMQError
from echomq.protocol.limits import MAX_NAME
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import declined
from echomq.protocol.verbs.declined import SHORT_DIGEST, Lack, WorkerSearch
from echomq.protocol.views.queue_view import LIVE_MS, minted_ms
from echomq.runtime.heartbeat import DeclaringWorker
from echomq.runtime.outcomes import Bury, Declined, Outcome
from echomq.times.milliseconds import format_duration
from echomq.worker.execution.unknown_jobs import UnknownJobs, where_to_list_modules

log: Final = logging.getLogger("echomq.worker")

_DELAY_MS: Final = 1_000
_SPACING_MS: Final = 20
"""How much each job that waits for another worker adds to the delay. So a backlog causes 50 futile claims a second."""

_SEARCH_S: Final = 1.0
_SEARCH_PER_WORKER_S: Final = 0.02
"""How long the result of a search is reused, for each live worker. Otherwise the cost would grow with their square."""

_LOG_PERIOD_S: Final = 60.0
_LINES_PER_PERIOD: Final = 20
"""The most log lines for one job name, while no live worker can run its jobs."""

Refusal: TypeAlias = Outcome | Awaitable[Outcome]
"""The outcome of a job that does not start, or an awaitable for the outcome if the server must be queried first."""


async def outcome_of(refusal: Refusal) -> Outcome:
    return refusal if isinstance(refusal, Outcome) else await refusal


def _first_due_ms(claimed: Claimed) -> int | None:
    """Return when a job began to wait, unless it has been delayed since. A job is never due before it was sent."""
    if (sent_ms := minted_ms(claimed.id)) is None:
        return None
    return max(sent_ms, first_due_ms(claimed.id, decode(claimed.payload)) or 0)


class Declining:
    """Declines the jobs that a worker cannot run, and calls `on_job` for each."""

    def __init__(self, mq: App, worker: DeclaringWorker, unknown_jobs: UnknownJobs, on_job: Callable[[], None]) -> None:
        self._mq = mq
        self._worker = worker
        self._unknown_jobs = unknown_jobs
        self._on_job = on_job
        self._searches: dict[tuple[str, str, Lack, str], asyncio.Task[WorkerSearch]] = {}
        self._lines = Counter[tuple[str, bool]]()
        self._log_period_ends = 0.0
        self._advice = Once()

    async def decline(self, queue: str, claimed: Claimed, name: str, why: str, *, may_wait: bool) -> Outcome:
        """Return the outcome of a job. Unless it `may_wait`, it is dead at once if no live worker can run it."""
        self._on_job()
        name, due_ms = name[:MAX_NAME], _first_due_ms(claimed)
        lacks = self._worker.lack_for(name) or "signature"
        own_digest = self._worker.digest_for(name)
        digest = {"signature": own_digest, "name": own_digest[:SHORT_DIGEST], "process": ""}[lacks]
        subject = claimed.id if lacks == "name" else f"{claimed.id} {cut(name)}"
        level = logging.ERROR if lacks == "process" else logging.WARNING
        try:
            # Read this even at a first claim. Otherwise such jobs would overtake those that were declined before.
            declined_by = await self._mq.arun(declined.declined_by(queue, claimed.id))
            search = await self._search(queue, name, lacks, declined_by)
            wait_ms = None if search.is_found or not may_wait else await self._wait_ms(queue, claimed)
        except EchoMQError as error:  # if in doubt, keep the job
            if self._may_log(name, is_found=False):
                log.log(
                    level,
                    "%s: %s; postponing the job, because the list of other workers could not be read: %s",
                    subject,
                    why,
                    error,
                )
            return Declined(_DELAY_MS, True, name, digest, 0, due_ms)
        if search.is_found:
            self._unknown_jobs.forget(claimed.id)
            if self._may_log(name, is_found=True):
                log.log(level, "%s: %s; such jobs are left to another live worker", subject, why)
            return Declined(_DELAY_MS, True, name, digest, _SPACING_MS, due_ms)
        if may_wait:
            self._advise(name, lacks)
        if wait_ms is None:
            return Bury(why)
        if self._may_log(name, is_found=False):
            message = (
                "%s: %s; the job will be tried again in %s, and will be dead in %g s unless a worker has run it by then"
            )
            log.log(level, message, subject, why, format_duration(wait_ms), self._unknown_jobs.left_s(claimed.id))
        return Declined(wait_ms, True, name, digest, 0, due_ms, is_spaced=self._unknown_jobs.is_spaced(wait_ms))

    def _advise(self, name: str, lacks: Lack) -> None:
        """Log the usual remedy when no live worker can run a job."""
        if lacks == "name" and self._advice.is_first():
            log.warning(
                "no worker knows the job %s (this worker has %s; errors show only similar ones): check the name, or "
                "list the job's module %s",
                cut(name),
                counted(len(self._mq.names), "job name"),
                where_to_list_modules(self._mq),
            )
        elif lacks == "signature" and self._advice.is_first(name):
            log.warning(
                "no worker can run job %s as it was sent; if its code has changed since this worker started, "
                "restart the worker (or use --reload in development)",
                name,
            )

    async def _wait_ms(self, queue: str, claimed: Claimed) -> int | None:
        """Apply the limits. Before giving up on a job, ask whether another worker could run it in the meantime."""
        is_over = self._unknown_jobs.is_over(claimed.id, claimed.attempts)
        last_runnable = await self._mq.arun(declined.last_runnable(queue, claimed.id)) if is_over else 0
        return self._unknown_jobs.wait_ms(claimed.id, claimed.attempts, last_runnable)

    async def _search(self, queue: str, name: str, lacks: Lack, declined_by: str) -> WorkerSearch:
        """Look for a worker that can run the job. The jobs of a backlog share one search."""
        key: tuple[str, str, Lack, str] = (queue, name, lacks, declined_by)
        worker = self._worker

        def forget_later(task: asyncio.Task[WorkerSearch]) -> None:
            workers = 0 if task.cancelled() or task.exception() else task.result().live_workers
            task.get_loop().call_later(max(_SEARCH_S, workers * _SEARCH_PER_WORKER_S), self._searches.pop, key)

        if key not in self._searches:
            digest = worker.digest_for(name)
            call = declined.find_capable_worker(
                queue, name, worker=worker.name, digest=digest, lacks=lacks, live_ms=LIVE_MS, declined_by=declined_by
            )
            self._searches[key] = asyncio.create_task(self._mq.arun(call))
            self._searches[key].add_done_callback(forget_later)
        return await asyncio.shield(self._searches[key])

    def _may_log(self, name: str, *, is_found: bool) -> bool:
        if monotonic() >= self._log_period_ends:
            self._log_period_ends = monotonic() + _LOG_PERIOD_S
            self._lines.clear()
        self._lines[name, is_found] += 1
        return self._lines[name, is_found] <= (1 if is_found else _LINES_PER_PERIOD)
