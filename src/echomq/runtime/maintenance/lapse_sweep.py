"""The sweep for expired leases: their jobs become pending again, or dead if they have stalled too often.

For what an app's worker then does with such a job, see `worker/execution/lapsed_jobs.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

from echomq.helpers.text import counted
from echomq.protocol.call import Call
from echomq.protocol.errors import STALLED, EchoMQError
from echomq.protocol.replies import Claimed, Sweep
from echomq.protocol.verbs.jobs import LEASE_MS, extend_many
from echomq.protocol.verbs.lapses import LapseRules, Recovery, recover
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.error_text import one_line
from echomq.runtime.events.observers import Cancelled, Dead, Stalled
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.runtime.outcomes import Lapsed
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector
from echomq.wire.connectors.async_connection import ignore_outcome

LIMIT: Final = 50


class LapseSweep:
    """Recovers and reports one queue's jobs whose leases have expired, except for the `active` jobs.

    Use `run`, or send `call()` with other calls and pass its reply to `answered`. `then` gets each result.
    """

    def __init__(
        self,
        parent_deaths: ParentDeaths,
        *,
        max_stalled: int,
        limit: int = LIMIT,
        rules: LapseRules | None = None,
        worker: str = "",
        active: Collection[ActiveJob] = (),
        lease_ms: int = LEASE_MS,
        then: Callable[[Sweep], None] = lambda _: None,
    ) -> None:
        self._parent_deaths = parent_deaths
        self._queue = parent_deaths.queue
        self._limit = limit
        self._active = active
        self._then = then
        self._lease_ms = lease_ms
        self._reprieve_s = 0.0 if rules is None else rules.reprieve_ms / 1_000
        self._build = partial(
            recover, self._queue, max_stalled=max_stalled, rules=rules, limit=limit, worker=worker, lease_ms=lease_ms
        )
        self._default_call = self._build()
        self.reprieve_ends: float | None = None
        """When to sweep again because a sweep has given expired leases a little more time, on the event loop's clock.

        None if no such extension is outstanding.
        """

    async def run(self, conn: AsyncConnector) -> None:
        """Sweep until no expired lease is left."""
        while self._report(await conn.run(self.call())):
            pass

    def call(self) -> Call[Recovery]:
        """Return the call that sweeps for expired leases.

        The call also renews this consumer's overdue leases. So its jobs survive an outage, and a time in which the
        lease keeper can't open its own connection.
        """
        held = self._overdue()
        return self._build(held=held) if held else self._default_call

    def renew_overdue(self, conn: AsyncConnector) -> None:
        """Renew the overdue leases without a sweep. Errors are ignored, since the lease keeper logs the trouble."""
        if held := [(job.id, job.token) for job in self._overdue()]:
            with suppress(EchoMQError):
                conn.submit(extend_many(self._queue, held, lease_ms=self._lease_ms)).add_done_callback(ignore_outcome)

    def _overdue(self) -> list[Claimed]:
        """Return the jobs with less than a third of their lease left. The lease keeper renews at a half."""
        soon = monotonic() + self._lease_ms / 3_000
        return [
            active.job
            for active in self._active
            if active.lease_ends < soon and not active.lost and type(active.outcome) is not Lapsed
        ]

    def answered(self, swept: Recovery, sent_at: float, now: float) -> float:
        """Report a sweep's result, and return the deadline for the next sweep."""
        if swept.reprieved:
            self.reprieve_ends = now + self._reprieve_s
        elif self.reprieve_ends is not None and sent_at >= self.reprieve_ends:
            self.reprieve_ends = None
        if self._report(swept):
            return now
        return float("inf") if self.reprieve_ends is None else self.reprieve_ends

    def _report(self, swept: Recovery) -> bool:
        """Report a sweep's result to the log, the observers and `then`. Return whether more leases may have expired."""
        watch, queue = self._parent_deaths.watch, self._queue
        if swept.recovered:
            summary = counted(len(swept.recovered), "lapsed lease recovered", "lapsed leases recovered")
            log.warning("queue %s: %s: %s", queue, summary, _format_ids(swept.recovered))
        if stalled := tuple(job_id for job_id in swept.dead if job_id not in swept.cancelled):
            fields = {"queue": queue, "outcome": "dead", "error": STALLED}
            summary = counted(len(stalled), "stalled job is dead", "stalled jobs are dead")
            log.error("queue %s: %s: %s", queue, summary, _format_ids(stalled), extra=fields)
        if gone := tuple(swept.cancelled):
            summary = counted(
                len(gone), "cancelled job whose lease expired is now", "cancelled jobs whose leases expired are now"
            )
            log.info("queue %s: %s dead: %s", queue, summary, _format_ids(gone))
        if watch.observers:
            for job_id in swept.recovered:
                watch.emit(Stalled(queue, job_id, dead=False))
            for job_id in swept.dead:
                watch.emit(Stalled(queue, job_id, dead=True))
                if (reason := swept.cancelled.get(job_id)) is not None:
                    watch.emit(Cancelled(queue, job_id, reason))
                else:
                    watch.emit(Dead(queue, job_id, STALLED))
            self._parent_deaths.child_died(*swept.dead)
        self._then(swept)
        return len(swept.recovered) + len(swept.dead) + swept.reprieved >= self._limit


def _format_ids(ids: tuple[str, ...]) -> str:
    return one_line(", ".join(ids[:5]) + (", ..." if len(ids) > 5 else ""))
