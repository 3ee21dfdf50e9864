"""Handles stalled jobs: jobs whose lease has expired.

One stall says little about a job, because all of a worker's jobs stall when the worker dies. After its second stall,
the job runs alone in a fresh process, and further stalls there decide whether it is dead.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from itertools import islice
from time import monotonic
from typing import Any, Final

from echomq.app.jobs.job_function import JobFunction
from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs.lapses import LapseRules, end_delay, mark_lapse_cause
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import CancelToken
from echomq.runtime.consumer.handler_runner import PUT_OFF_MS
from echomq.runtime.consumer.stale_claims import not_begun
from echomq.runtime.error_text import one_line
from echomq.runtime.outcomes import Later
from echomq.wire import AsyncConnector

log: Final = logging.getLogger("echomq.worker")

ALONE_FROM: Final = 2
"""After this many stalls, a job runs alone in a fresh process."""

MAX_ALONE: Final = 3
"""After this many stalls while running alone in a job process, a job is dead."""

_MAX_STALLED: Final = 25
"""After this many stalls of any kind, a job is dead.

This stops a job that kills workers before they can isolate it, for example through a huge payload.
"""

_MIN_WAIT_S: Final = 1.0
_MAX_WAIT_S: Final = 30.0
_SPACING_S: Final = 0.1


def lapse_rules(lease_ms: int) -> LapseRules:
    """Return the rules for a worker's check for expired leases.

    An expired lease is first extended once, by `reprieve_ms`. That is at least a second, because a live worker needs
    less than that to reconnect to a restarted server.
    """
    return LapseRules(MAX_ALONE, reprieve_ms=min(max(lease_ms // 3, 1_000), 3_000))


def max_stalled(*, can_isolate: bool) -> int:
    """Return how many stalls of any kind make a job dead."""
    return _MAX_STALLED if can_isolate else ALONE_FROM + MAX_ALONE


class Isolation:
    """Limits how many stalled jobs a worker runs at once, by giving them turns.

    Stalled jobs leave one of the worker's slots free for other jobs, and at most `pool` of them run alone in a process.
    A job waits for its turn as a scheduled job, which uses no slot. This worker makes it pending when a turn is free,
    and any worker can claim it once its delay is over.
    """

    def __init__(self, concurrency: int, pool: int) -> None:
        self._max_running = max(concurrency - 1, 1)
        self._max_running_alone = min(pool, self._max_running)
        self._running: list[tuple[ActiveJob, bool]] = []
        """The jobs that were given a turn, and whether each runs alone."""
        self._waiting: dict[bool, dict[tuple[str, str], Claimed]] = {True: {}, False: {}}
        """The postponed jobs, keyed by whether they will run alone, then by queue and id."""
        self._promotions_in_flight = 0

    @property
    def has_waiting(self) -> bool:
        """Whether any postponed job has yet to be made pending again."""
        return bool(self._promotions_in_flight or self._waiting[True] or self._waiting[False])

    def postponement(self, queue: str, active: ActiveJob, name: str) -> Later | None:
        """Return None if a stalled job may run now, or else an outcome that postpones it.

        A job that may run holds one of the limited turns for stalled jobs until it has an outcome.
        """
        job = active.job
        alone = job.stalled >= ALONE_FROM and self._max_running_alone > 0
        waiting = self._waiting[alone]
        has_waited = waiting.pop((queue, job.id), None) is not None
        why = f"{job.id} {name}: this job has stalled {'once' if job.stalled == 1 else f'{job.stalled} times'}"
        if (not alone and len(self._running) < self._max_running) or self._free_turns(alone=alone) > 0:
            self._running.append((active, alone))
            if alone:
                log.warning(
                    "%s, so it runs by itself in a fresh process, as it may kill workers (the job is now isolated)", why
                )
            return None
        if alone and not has_waited:
            log.warning(
                "%s and must run in isolation; it will wait in the queue, because this worker isolates only %d at once",
                why,
                self._max_running_alone,
            )
        elif not has_waited:
            log.info(
                "%s; it will wait in the queue, because the worker keeps one slot free for jobs that have not stalled",
                why,
            )
        waiting[queue, job.id] = job
        # The worker has to claim a postponed job again each time its delay ends. To keep such claims rare, the delay
        # grows with the number of waiting jobs, and with how long the most recently started stalled job has been
        # running.
        busy_s = monotonic() - self._running[-1][0].claimed_at
        return Later(int(min(max(_MIN_WAIT_S, busy_s / 4, len(waiting) * _SPACING_S), _MAX_WAIT_S) * 1_000))

    def call_back(self, conn: AsyncConnector) -> None:
        """Make as many postponed stalled jobs pending as may now run, without waiting for their delays to end.

        The commands are added to the round trip that the worker is about to send.
        """
        if not self._running and not self._waiting[True] and not self._waiting[False]:
            return
        for alone, waiting in self._waiting.items():
            for queue, job_id in list(
                islice(waiting, max(self._free_turns(alone=alone) - self._promotions_in_flight, 0))
            ):
                job = waiting.pop((queue, job_id))
                with suppress(EchoMQError):  # on error, the job still becomes pending after its delay
                    reply = conn.submit(end_delay(queue, job), ordered=False)
                    reply.add_done_callback(partial(self._on_promotion_done, alone, queue, job))
                    self._promotions_in_flight += 1

    def _on_promotion_done(self, alone: bool, queue: str, job: Claimed, answer: asyncio.Future[bool]) -> None:
        self._promotions_in_flight -= 1
        if not answer.cancelled() and answer.exception() is None and not answer.result():
            self._waiting[alone].setdefault((queue, job.id), job)

    def _free_turns(self, *, alone: bool) -> int:
        self._running = [turn for turn in self._running if turn[0].outcome is None]
        free = self._max_running - len(self._running)
        return min(free, self._max_running_alone - sum(turn[1] for turn in self._running)) if alone else free


async def check_before_process(job: JobFunction[..., Any], queue: str, active: CancelToken | None) -> Later | None:
    """Make the last checks before a job is sent to a job process, and return an outcome if it must not start.

    If the job runs alone because it has stalled, record that on the server, so that a further stall counts against it.
    """
    if not isinstance(active, ActiveJob):
        return None
    if active.job.stalled >= ALONE_FROM and active.lease_ends > monotonic():
        try:
            if await job.mq.arun(mark_lapse_cause(queue, [active.job], "alone")):
                return not_begun(active)
        except EchoMQError as error:
            log.warning("postponing job %s (%s) for %d ms: %s", active.job.id, job.name, PUT_OFF_MS, one_line(error))
            return Later(PUT_OFF_MS)
    return None if active.lease_ends > monotonic() else not_begun(active)
