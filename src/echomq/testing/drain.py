"""`mq.drain()`: runs every job that is ready, in this process, and reports the outcomes (docs/testing.md)."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Container, Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Final

from echomq.app.app import App
from echomq.app.client.server_clock import host_clock
from echomq.app.did_you_mean import nearest
from echomq.app.errors import DrainTimeoutError, EnvelopeError, failure_of
from echomq.app.inspect.operator_actions.actions import promote
from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.middleware import Layer
from echomq.app.payload.encoding import decode
from echomq.app.time_arguments import Seconds, limit_ms
from echomq.helpers.text import counted
from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.replies import State
from echomq.protocol.validation import flag, list_of_names, name_of
from echomq.protocol.verbs import metrics
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.heartbeat import WorkerIdentity
from echomq.runtime.outcomes import Bury, Lapsed, Retry
from echomq.worker.declared_schedules.schedule_sync import ScheduleSync
from echomq.worker.execution.job_log import End, JobLog, end_of
from echomq.worker.execution.start_rules import SET_ASIDE
from echomq.worker.worker import Worker

_FAILED: Final = (End.FAILED, End.DEAD, End.LAPSED)


@dataclass(frozen=True, slots=True)
class Ran:
    """One run of a job during a drain: how it ended and what it raised."""

    id: str
    """The job's id."""
    name: str
    """The job's name."""
    queue: str
    """The job's queue."""
    attempt: int
    """The number of the attempt, from 1."""
    end: End
    """How the run ended."""
    error: BaseException | None = None
    """The exception raised, or a `JobFailed` if the original is not available, as with a job process."""
    buried: bool = False
    """Whether the job stalled once too often in this run, and is now dead."""

    def __str__(self) -> str:
        why = "" if self.error is None else f": {type(self.error).__name__}: {self.error}"
        end = f"{self.end.value} and {End.DEAD.value}" if self.buried else self.end.value
        return f"{self.name or self.id} attempt {self.attempt} {end}{why}"


@dataclass(frozen=True, slots=True)
class Drained:
    """What a drain ran."""

    runs: tuple[Ran, ...] = ()
    """The runs, in the order they ended."""
    scheduled: int = 0
    """The number of jobs that are still scheduled for later."""

    def _count(self, end: End) -> int:
        return sum(run.end is end for run in self.runs)

    @property
    def completed(self) -> int:
        """The number of completed jobs."""
        return self._count(End.DONE)

    @property
    def failed(self) -> int:
        """The number of failed attempts that lead to a retry."""
        return self._count(End.FAILED)

    @property
    def dead(self) -> int:
        """The number of dead jobs, including those whose last run stalled, but not cancelled ones."""
        return self._count(End.DEAD) + sum(run.buried for run in self.runs)

    @property
    def cancelled(self) -> int:
        """The number of cancelled jobs."""
        return self._count(End.CANCELLED)

    @property
    def snoozed(self) -> int:
        """The number of runs that raised `Snooze`."""
        return self._count(End.SNOOZED)

    @property
    def waited(self) -> int:
        """The number of runs that ended at a `sleep`, a `receive` or a `gather`."""
        return self._count(End.WAITS)

    @property
    def lapsed(self) -> int:
        """The number of runs that stalled because their process died. A job's final stall also counts in `dead`."""
        return self._count(End.LAPSED)

    @property
    def errors(self) -> tuple[BaseException, ...]:
        """The exceptions, in order, of jobs whose last run failed, whether they are dead or awaiting a retry."""
        last = {run.id: run for run in self.runs}
        return tuple(run.error for run in last.values() if run.end in _FAILED and run.error is not None)

    def raise_errors(self) -> None:
        """Raise `errors`, if any: a single one directly, several as an `ExceptionGroup`."""
        errors = self.errors
        if len(errors) == 1:
            raise errors[0]
        if errors:
            raise BaseExceptionGroup(f"{len(errors)} jobs failed", errors)

    def __str__(self) -> str:
        ends = Counter(run.end.value for run in self.runs)
        ends.update(End.DEAD.value for run in self.runs if run.buried)
        parts = [f"{number} {end}" for end, number in ends.items()] + [f"{self.scheduled} scheduled"]
        return f"<drained: {', '.join(parts)}>"


@dataclass(frozen=True, slots=True)
class DrainOptions:
    """How to drain; see `EchoMQ.drain`."""

    queues: Iterable[str] | None
    retries: bool
    schedules: bool
    raise_errors: bool
    concurrency: int
    timeout: Seconds | None

    def __post_init__(self) -> None:
        for name in ("retries", "schedules", "raise_errors"):
            flag(name, getattr(self, name))


class _RecordingLog(JobLog):
    """A job log that also records each run."""

    def __init__(self) -> None:
        super().__init__()
        self.runs: list[Ran] = []
        self.awaiting_retry: set[tuple[str, str]] = set()
        """The (queue, id) of each job that has failed and is waiting for its retry."""
        self.set_aside: set[tuple[str, str]] = set()
        self._raised: dict[str, BaseException] = {}
        self.layer = Layer(None, None, self._record_error)

    async def _record_error(self, job: JobContext, error: BaseException) -> None:
        if not job.internal_is_interruption(type(error)):  # a middleware's cancel scope may yet replace that error
            self._raised[job.id] = error

    def told(self, queue: str, active: ActiveJob, verdict: object) -> bool:
        if active.outcome is SET_ASIDE:
            self.set_aside.add((queue, active.job.id))
            return True
        end = end_of(active, verdict)
        raised = self._raised.pop(active.job.id, None)
        if end is End.PUT_OFF:
            self.awaiting_retry.discard((queue, active.job.id))
        elif end is not None:
            error = (raised or _failure(queue, active)) if end in _FAILED else None
            self.runs.append(Ran(active.job.id, _name(active), queue, active.job.failures + 1, end, error))
            place = (queue, active.job.id)
            if end is End.FAILED:
                self.awaiting_retry.add(place)
            else:
                self.awaiting_retry.discard(place)
        return super().told(queue, active, verdict)

    def completed(self, queue: str, done: list[ActiveJob]) -> None:
        for active in done:
            self.told(queue, active, None)


class _DrainWorker(Worker):
    """A burst worker that serves all of a test's queues and records what it runs."""

    def __init__(
        self,
        mq: App,
        queues: Iterable[str],
        job_log: _RecordingLog,
        *,
        concurrency: int,
        schedules: bool,
        elsewhere: Container[str],
    ) -> None:
        super().__init__(mq, burst=True, concurrency=concurrency, unknown_patience=timedelta(0), claim_ahead=False)
        self._weights = dict.fromkeys(queues, 1)  # including queues that the app does not declare
        self._queues = tuple(self._weights)
        self._job_log = job_log
        self._schedules = schedules
        self._periodic_tasks = []  # no outbox relay: a test must not take jobs from a real database
        self._host = replace(
            self._host, layers=(job_log.layer,), set_aside=elsewhere, server_ms=host_clock, expiry_ms=host_clock
        )

    def _batch_capacities(self) -> dict[str, int]:
        """With a concurrency of 1, run batch items one at a time too.

        At that concurrency, jobs may be sharing the test's own database connection, so they must not overlap.
        """
        return {} if self._concurrency == 1 else super()._batch_capacities()

    async def _sync_schedules(self, stack: AsyncExitStack, schedules: ScheduleSync, identity: WorkerIdentity) -> None:
        if self._schedules:
            await super()._sync_schedules(stack, schedules, identity)


async def run_all(
    mq: App, queues: Callable[[], Plan[tuple[str, ...]]], how: DrainOptions, elsewhere: Container[str]
) -> Drained:
    """See `EchoMQ.drain`."""
    limit_s = None if how.timeout is None else limit_ms("timeout", how.timeout) / 1_000
    ends_at = None if limit_s is None else asyncio.get_running_loop().time() + limit_s
    job_log = _RecordingLog()
    current: tuple[str, ...] = await mq.arun(queues())
    if how.queues is not None:
        current = _chosen(mq, how.queues, current)
    while mq.jobs:
        worker = _DrainWorker(
            mq, current, job_log, concurrency=how.concurrency, schedules=how.schedules, elsewhere=elsewhere
        )
        try:
            await _serve(worker, ends_at, limit_s, job_log)
        finally:
            await _make_due(mq, job_log.set_aside)
        retried = await _make_due(mq, job_log.awaiting_retry) if how.retries else 0
        # List the queues again, because a job may have sent another job to a new queue.
        served = current
        if how.queues is None:
            current = await mq.arun(queues())
        if not retried and set(current) <= set(served):
            break
    counts = [await mq.arun(metrics.counts(queue)) for queue in current]
    done = Drained(await _mark_fatal_stalls(mq, job_log.runs), sum(queue_counts.schedule for queue_counts in counts))
    if how.raise_errors:
        done.raise_errors()
    return done


def _chosen(mq: App, names: Iterable[str], known: tuple[str, ...]) -> tuple[str, ...]:
    """Return the full names of the queues to drain. A misspelt name must not pass for an empty queue."""
    chosen = tuple({mq.queue_name(name_of("a queue's name", name)): None for name in list_of_names("queues", names)})
    if not chosen:
        raise InvalidInputError("queues is empty: name a queue, or leave it out to drain them all")
    for queue in chosen:
        if queue not in known:
            raise InvalidInputError(
                f"this test has no queue {queue!r} (did you mean {nearest(queue, known)}?); if the name is right, add "
                "it to EchoMQ(queues=[...])"
            )
    return chosen


async def _mark_fatal_stalls(mq: App, runs: list[Ran]) -> tuple[Ran, ...]:
    """Set `buried` on each run whose stall left its job dead.

    The server decides that when it recovers expired leases, so the job's state is read from the server.
    """
    places = {(run.queue, run.id): place for place, run in enumerate(runs)}
    marked = list(runs)
    for (queue, job_id), place in places.items():
        if runs[place].end is End.LAPSED and await mq.arun(metrics.state(queue, job_id)) is State.DEAD:
            marked[place] = replace(runs[place], buried=True)
    return tuple(marked)


async def _serve(worker: Worker, ends_at: float | None, limit_s: float | None, job_log: _RecordingLog) -> None:
    loop = asyncio.get_running_loop()
    serving = asyncio.ensure_future(worker.serve())
    try:
        await asyncio.wait([serving], timeout=None if ends_at is None else max(0.0, ends_at - loop.time()))
    except asyncio.CancelledError:
        await _stop_at_once(worker, serving)
        raise
    if serving.done():
        serving.result()
        return
    active = sum(consumer.in_hand for consumer in worker.consumers)
    await _stop_at_once(worker, serving)
    newest = "; the most recent runs: " + ", ".join(map(str, job_log.runs[-3:])) if job_log.runs else ""
    raise DrainTimeoutError(
        f"drain did not finish within {timedelta(seconds=limit_s or 0)}: {counted(len(job_log.runs), 'run', 'runs')} "
        f"finished, {counted(active, 'active job was', 'active jobs were')} returned to the queue{newest}; pass a "
        "longer timeout=, or look for a job that never finishes"
    )


async def _stop_at_once(worker: Worker, serving: asyncio.Future[None]) -> None:
    worker.stop()
    worker.stop()
    with suppress(asyncio.CancelledError):
        await asyncio.wait([serving])
    if serving.done() and not serving.cancelled():
        serving.exception()


async def _make_due(mq: App, places: set[tuple[str, str]]) -> int:
    """Make these (queue, id) jobs due now, empty `places`, and return how many were promoted."""
    count = 0
    for queue, job_id in sorted(places):
        count += await mq.arun(promote(queue, job_id))
    places.clear()
    return count


def _name(active: ActiveJob) -> str:
    try:
        return decode(active.job.payload).job
    except EnvelopeError:
        return ""


def _failure(queue: str, active: ActiveJob) -> BaseException | None:
    outcome: Any = active.outcome
    if not isinstance(outcome, Retry | Bury | Lapsed):
        return None
    job = active.job
    return failure_of(
        job.id, _name(active), queue, reason=outcome.error, failures=job.failures + 1, stalled=job.stalled
    )
