"""`mq.inspect`: reads the state of the queues, jobs and workers on an app's server."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final, TypeVar

from echomq.app.client.client import Client
from echomq.app.client.job_handle import Job
from echomq.app.inspect.arguments import ValueWriter, functions_of
from echomq.app.inspect.failures import FailureInfo, failures
from echomq.app.inspect.flow_picture import FlowPart, flow_picture
from echomq.app.inspect.history import JobHistory, Period, history, ring_of
from echomq.app.inspect.jobs import JobInfo, described, running
from echomq.app.inspect.lanes import LaneInfo, ids_of_lane, lanes
from echomq.app.inspect.operator_actions import actions
from echomq.app.inspect.queue_names import all_queues
from echomq.app.inspect.queues import QueueInfo, queue_infos
from echomq.app.inspect.searching.completed import NONE_KEPT_HINT, any_kept
from echomq.app.inspect.searching.search import SCAN, Query, Search, places_of
from echomq.app.inspect.searching.time_range import LAST_HOUR, time_range
from echomq.app.inspect.waits import WaitInfo, checked_wait, waits
from echomq.app.inspect.workers import WorkerInfo, workers
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.memo_values import Signal
from echomq.app.schedules.schedule_handle import ScheduleInfo, schedules
from echomq.app.time_arguments import Seconds
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import State
from echomq.protocol.validation import integer

T = TypeVar("T")

_log: Final = logging.getLogger("echomq")

_BATCH_SIZE: Final = 100


class Inspect:
    """Reads the state of the queues, jobs and workers. `mq.inspect` returns an instance.

    Without `queue`, a method covers every queue on the server, or those with the app's `prefix`.
    """

    def __init__(self, mq: Client) -> None:
        self._mq = mq

    def queues(self) -> list[QueueInfo]:
        """List the queues by name, with their counts, settings and problems, and why their jobs wait.

        Example:
            ```python
            from tasks import mq

            for queue in mq.inspect.queues():
                print(queue.name, queue.pending, queue.dead, queue.why)
            ```
        """
        self._mq.warn_on_a_loop("queues")
        return self._mq.run(self._read_queues(None, queue_infos))

    async def aqueues(self) -> list[QueueInfo]:
        """Async version of `queues`."""
        return await self._mq.arun(self._read_queues(None, queue_infos))

    def running(self, queue: str | None = None) -> list[JobInfo]:
        """List the active jobs with their workers, the longest running first."""
        self._mq.warn_on_a_loop("running")
        return self._mq.run(self._read_queues(queue, running))

    async def arunning(self, queue: str | None = None) -> list[JobInfo]:
        """Async version of `running`."""
        return await self._mq.arun(self._read_queues(queue, running))

    def workers(self, queue: str | None = None) -> list[WorkerInfo]:
        """List the workers, most recent heartbeat first. A dead worker stays listed for a while, but is not `alive`."""
        self._mq.warn_on_a_loop("workers")
        return self._mq.run(self._read_queues(queue, workers))

    async def aworkers(self, queue: str | None = None) -> list[WorkerInfo]:
        """Async version of `workers`."""
        return await self._mq.arun(self._read_queues(queue, workers))

    def failures(
        self,
        queue: str | None = None,
        *,
        since: datetime | Seconds | None = None,
        until: datetime | Seconds | None = None,
        scan: int = SCAN,
    ) -> list[FailureInfo]:
        """Group the jobs that have died, and those that are retrying, by name and error. The largest group is first.

        Args:
            queue: The queue to read. Default: all.
            since: Count the deaths from this aware datetime, or from this long before now. Without `since` and `until`,
                it covers the last hour.
            until: Count the deaths up to this time, given like `since`.
            scan: How many of each queue's newest dead jobs to read, and how many other jobs to examine for retrying
                ones. If there are more, the groups have `at_least` set. Default: 10,000.
        """
        self._mq.warn_on_a_loop("failures")
        return self._mq.run(self._failures(queue, since, until, scan))

    async def afailures(
        self,
        queue: str | None = None,
        *,
        since: datetime | Seconds | None = None,
        until: datetime | Seconds | None = None,
        scan: int = SCAN,
    ) -> list[FailureInfo]:
        """Async version of `failures`."""
        return await self._mq.arun(self._failures(queue, since, until, scan))

    def waits(self, queue: str | None = None, *, scan: int = SCAN) -> list[WaitInfo]:
        """Count the jobs that wait for a signal, sleep or gather, by name and wait. The largest group is first.

        Args:
            queue: The queue to read. Default: all.
            scan: How many of each queue's scheduled jobs to read, beginning with those that are due last. If there are
                more, the groups have `at_least` set. Default: 10,000.
        """
        self._mq.warn_on_a_loop("waits")
        return self._mq.run(self._waits(queue, scan))

    async def awaits(self, queue: str | None = None, *, scan: int = SCAN) -> list[WaitInfo]:
        """Async version of `waits`."""
        return await self._mq.arun(self._waits(queue, scan))

    def flow(self, job: Job[Any] | str) -> list[FlowPart]:
        """Return the whole flow of a job, as the dashboard draws it: from its first jobs to its last, by level.

        Large groups and long chains are counted instead of listed. The list is empty if the job is in no flow.

        Args:
            job: The handle or the id of any job of the flow.
        """
        self._mq.warn_on_a_loop("flow")
        return self._mq.run(self._flow(job))

    async def aflow(self, job: Job[Any] | str) -> list[FlowPart]:
        """Async version of `flow`."""
        return await self._mq.arun(self._flow(job))

    def history(
        self,
        queue: str | None = None,
        *,
        name: str | JobFunction[..., Any] | None = None,
        period: Period = "hour",
        total: bool = False,
    ) -> list[JobHistory]:
        """List rates, waiting times and run times, by queue and job name.

        Args:
            queue: The queue to read. Default: all.
            name: Only this job, or the job with this full name.
            period: `"hour"` has 60 points, `"day"` has 24, and `"month"` has 31 UTC days. The last point is still
                filling up.
            total: Return one entry for each queue, named `(all)`, with the sum of its jobs.
        """
        self._mq.warn_on_a_loop("history")
        return self._mq.run(self._history(queue, _names(name), period, total=total))

    async def ahistory(
        self,
        queue: str | None = None,
        *,
        name: str | JobFunction[..., Any] | None = None,
        period: Period = "hour",
        total: bool = False,
    ) -> list[JobHistory]:
        """Async version of `history`."""
        return await self._mq.arun(self._history(queue, _names(name), period, total=total))

    def lanes(self, queue: str | None = None) -> list[LaneInfo]:
        """List the lanes, the longest first within each queue."""
        self._mq.warn_on_a_loop("lanes")
        return self._mq.run(self._read_queues(queue, _lanes))

    async def alanes(self, queue: str | None = None) -> list[LaneInfo]:
        """Async version of `lanes`."""
        return await self._mq.arun(self._read_queues(queue, _lanes))

    def schedules(self, queue: str | None = None) -> list[ScheduleInfo]:
        """List the schedules, by next run within each queue."""
        self._mq.warn_on_a_loop("schedules")
        return self._mq.run(self._read_queues(queue, self._schedules))

    async def aschedules(self, queue: str | None = None) -> list[ScheduleInfo]:
        """Async version of `schedules`."""
        return await self._mq.arun(self._read_queues(queue, self._schedules))

    def jobs(
        self,
        queue: str | None = None,
        *,
        state: State | str | None = None,
        name: str | JobFunction[..., Any] | None = None,
        error: str | None = None,
        text: str | None = None,
        lane: str | None = None,
        since: datetime | Seconds | None = None,
        until: datetime | Seconds | None = None,
        waits_for: str | Signal[Any] | None = None,
    ) -> JobSearch:
        """Return a search for the jobs that match everything you give. It contacts the server only when you use it.

        Args:
            queue: The queue to search. Default: all.
            state: A `State`, its text, `"retrying"`, or `"failed"`, which is dead, but not of a cancel or an expiry.
                Default: active, pending, scheduled and dead jobs. To find others, ask for `"completed"`, which needs
                `keep_info`, or for `"awaiting_children"`.
            name: A job, or its full name.
            error: A part of the type or message of the last error or its causes, but not of their source lines. Case is
                ignored. Pass the whole `error` of a `FailureInfo` to find that group's jobs. Only then is `*` a
                wildcard.
            text: A part of the id, own id, name, arguments, `meta`, result, wait or whole error, as the dashboard
                displays them. Case is ignored. `"order_id=17"` matches that whole name and value, so not 170, and the
                quotes around a string may be left out. A positional argument has a name only if the app has the job's
                function. Data that a codec has encoded cannot be searched. Without `waits_for`, actions such as
                `remove()` skip the jobs that have the text only in their wait, and log how many.
            lane: The name or id of a lane.
            since: Jobs that ended at or after this time. For a job that has not ended, the time of sending counts. It
                is an aware datetime, or seconds or a `timedelta` before now.
            until: The latest such time, given like `since`.
            waits_for: Jobs that are in a wait of this kind: `"signal"`, `"sleep"` or `"gather"`. To select one wait,
                add its whole name, as in `"signal:paid"`, or give a `Signal`.

        Example:
            ```python
            from tasks import mq

            found = mq.inspect.jobs("mail", state="failed", error="timeout")
            for job in found:
                print(job.id, job.error)
            print(found.retry(), "run again")
            ```
        """
        for option, value in (("error", error), ("text", text)):
            if value is not None and not isinstance(value, str):
                raise InvalidInputError(f"{option} must be the text to look for, not {value!r:.200}")
        places = places_of([] if state is None else [str(state)])
        lane_ids, times = () if lane is None else ids_of_lane(lane), time_range(since, until)
        writer, wait = ValueWriter(functions_of(self._mq)), checked_wait("waits_for", waits_for)
        query = Query(places, _names(name), error, text, lane_ids, times, reverse=True, writer=writer, waits_for=wait)
        query = replace(query, only_failed=state == "failed")
        return JobSearch(self._mq, None if queue is None else self._mq.queue_name(queue), query)

    def _read_queues(self, queue: str | None, read: Callable[[Sequence[str]], Plan[T]]) -> Plan[T]:
        return (yield from read((yield from _queues(self._mq, queue))))

    def _failures(
        self, queue: str | None, since: datetime | Seconds | None, until: datetime | Seconds | None, scan: int
    ) -> Plan[list[FailureInfo]]:
        times = time_range(since, until) or LAST_HOUR
        integer("scan", scan, least=1)
        found, unfinished = yield from failures((yield from _queues(self._mq, queue)), times, scan)
        _warn_of_unread(unfinished, found, scan)
        return found

    def _waits(self, queue: str | None, scan: int) -> Plan[list[WaitInfo]]:
        integer("scan", scan, least=1)
        found, unfinished = yield from waits((yield from _queues(self._mq, queue)), scan)
        _warn_of_unread(unfinished, found, scan)
        return found

    def _flow(self, job: Job[Any] | str) -> Plan[list[FlowPart]]:
        job_id = job.id if isinstance(job, Job) else job
        queue = yield from job.internal_locate() if isinstance(job, Job) and job.name else self._mq.queue_of(job_id)
        return (yield from flow_picture(queue or self._mq.default_queue, job_id, self._mq.scope()))

    def _history(self, queue: str | None, names: Sequence[str], period: str, *, total: bool) -> Plan[list[JobHistory]]:
        ring = ring_of("period", period)
        return self._read_queues(queue, lambda queues: history(queues, names, ring, total=total))

    def _schedules(self, queues: Sequence[str]) -> Plan[list[ScheduleInfo]]:
        return of_readable([schedules([queue], self._mq.ahead_ms) for queue in queues])


@dataclass(frozen=True, slots=True)
class JobPage:
    """One page of search results. Until `next` is None there may be more, even if this page is short or empty."""

    jobs: list[JobInfo]
    """The matches on this page."""
    next: str | None
    """The cursor to pass as `after` to get the next page. It is URL-safe."""
    looked_at: int
    """How many jobs were read for this page."""
    hint: str | None = None
    """If the search was for completed jobs and none are kept, a hint on how to keep them and what that costs."""


class JobSearch:
    """The jobs that match a search. `for` and `async for` yield a `JobInfo` per job, read lazily from the server.

    Jobs are ordered by queue, state and lane, and then newest first. Scheduled jobs are ordered by due time, latest
    first. Completed jobs are ordered newest first across all queues. Of a queue's retrying jobs, up to 200 are ordered
    by their number of failures, and any others follow by state.

    The methods that change jobs skip completed ones, except for `send_again`. They raise `InvalidInputError` if `name`,
    `error` or `text` is empty or blank, since that could select every job.
    """

    def __init__(self, mq: Client, queue: str | None, query: Query) -> None:
        self._mq = mq
        self._queue = queue
        self._query = query

    def __repr__(self) -> str:
        return f"<search for jobs in {self._queue or 'all queues'}>"

    def __iter__(self) -> Iterator[JobInfo]:
        self._mq.warn_on_a_loop("jobs", "use async for")
        search = self._mq.run(self._start())
        while search.next:
            yield from self._mq.run(_next_jobs(search, _BATCH_SIZE))
        self._mq.run(self._warn(search))

    async def __aiter__(self) -> AsyncIterator[JobInfo]:
        search = await self._mq.arun(self._start())
        while search.next:
            for job in await self._mq.arun(_next_jobs(search, _BATCH_SIZE)):
                yield job
        await self._mq.arun(self._warn(search))

    def page(self, after: str | None = None, size: int = 50) -> JobPage:
        """Return up to `size` matches. It reads at most 10,000 jobs, so a page may be empty although more follow.

        Pass the page's `next` as `after` until it is None.
        """
        self._mq.warn_on_a_loop("page")
        return self._mq.run(self._page(after, size))

    async def apage(self, after: str | None = None, size: int = 50) -> JobPage:
        """Async version of `page`."""
        return await self._mq.arun(self._page(after, size))

    def count(self) -> int:
        """Search to the end, and return how many jobs match."""
        self._mq.warn_on_a_loop("count")
        return self._mq.run(self._count())

    async def acount(self) -> int:
        """Async version of `count`."""
        return await self._mq.arun(self._count())

    def retry(self) -> int:
        """Run all matching dead jobs again, and return how many. The dead jobs in their flows are retried too.

        It skips cancelled and expired jobs, and the other jobs of their flows, and logs how many. To run them, search
        with an `error` that matches the cancellation or expiry: `"cancelled"`, `"expired"` or the reason that was
        given. Matching only an earlier failure of such a job is not enough. A job that was cancelled during its delay
        gets the rest of that delay.

        If a schedule has `overlap` or `after_end`, only its oldest dead run is retried, and none while it has an
        unfinished run. The log says how many stay dead. Call `retry()` again when that run has ended.
        """
        self._mq.warn_on_a_loop("retry")
        return self._mq.run(self._apply("retry"))

    async def aretry(self) -> int:
        """Async version of `retry`."""
        return await self._mq.arun(self._apply("retry"))

    def promote(self) -> int:
        """Make all matching scheduled jobs due now, and return how many.

        That ends a backoff or a sleep, and times out a wait for a signal. A wait that has begun since the search found
        the job is kept.
        """
        self._mq.warn_on_a_loop("promote")
        return self._mq.run(self._apply("promote"))

    async def apromote(self) -> int:
        """Async version of `promote`."""
        return await self._mq.arun(self._apply("promote"))

    def cancel(self, reason: str = "cancelled") -> int:
        """Cancel all matching jobs that are not dead, and return how many. Active ones are asked to stop.

        To bring them back, search with the reason as `error`, and call `retry()`.
        """
        self._mq.warn_on_a_loop("cancel")
        return self._mq.run(self._apply("cancel", reason))

    async def acancel(self, reason: str = "cancelled") -> int:
        """Async version of `cancel`."""
        return await self._mq.arun(self._apply("cancel", reason))

    def remove(self) -> int:
        """Delete all matching jobs that are not active, and return how many."""
        self._mq.warn_on_a_loop("remove")
        return self._mq.run(self._apply("remove"))

    async def aremove(self) -> int:
        """Async version of `remove`."""
        return await self._mq.arun(self._apply("remove"))

    def send_again(self) -> int:
        """Send a copy of each matching completed job, as its handle's `send_again()` does, and return how many."""
        self._mq.warn_on_a_loop("send_again")
        return self._mq.run(self._apply("resend"))

    async def asend_again(self) -> int:
        """Async version of `send_again`."""
        return await self._mq.arun(self._apply("resend"))

    def _hint(self, search: Search) -> Plan[str | None]:
        if self._query.places != ("completed",) or search.looked_at:
            return None
        return None if (yield from any_kept((yield from _queues(self._mq, self._queue)))) else NONE_KEPT_HINT

    def _warn(self, search: Search) -> Plan[None]:
        if not getattr(self._mq, "info_kept", None) and (hint := (yield from self._hint(search))):
            _log.warning("%s", hint)

    def _start(self, after: str | None = None) -> Plan[Search]:
        return Search((yield from _queues(self._mq, self._queue)), self._query, after)

    def _page(self, after: str | None, size: int) -> Plan[JobPage]:
        integer("size", size, least=1)
        search = yield from self._start(after)
        found = yield from _next_jobs(search, size)
        return JobPage(found, search.next, search.looked_at, (yield from self._hint(search)))

    def _count(self) -> Plan[int]:
        search, total = (yield from self._start()), 0
        while search.next:
            total += len((yield from search.take(_BATCH_SIZE)))
        yield from self._warn(search)
        return total

    def _apply(self, action: actions.Action, reason: str = "cancelled") -> Plan[int]:
        targets = yield from actions.targets((yield from _queues(self._mq, self._queue)), self._query, action)
        if action == "retry":
            targets = yield from actions.retriable(targets, self._mq.scope())
        if note := targets.skipped_note("waits_for=", 'state="dead" with error="cancelled" or error="expired"'):
            _log.warning("%s", note)
        functions, scope = functions_of(self._mq), self._mq.scope()
        outcome = yield from actions.apply(action, targets.jobs, scope, reason, functions=functions, by_search=True)
        if outcome.overlapping:
            _log.warning("%s", actions.overlap_note(outcome.overlapping))
        if missed := (yield from actions.missed_note(self._query, action, targets.jobs)):
            _log.warning("%s", missed)
        return outcome.done


def _queues(mq: Client, queue: str | None) -> Plan[Sequence[str]]:
    return (yield from all_queues(*mq.scope())) if queue is None else [mq.queue_name(queue)]


def _warn_of_unread(unfinished: Sequence[str], groups: Sequence[FailureInfo | WaitInfo], scan: int) -> None:
    """Log the queues that were not read to the end, and have no group whose `at_least` would say so."""
    for queue in sorted(set(unfinished) - {group.queue for group in groups}):
        _log.warning(
            "found no match after scanning %s of queue %s, which has more jobs; increase scan= to search further",
            counted(scan, "job"),
            queue,
        )


def _lanes(queues: Sequence[str]) -> Plan[list[LaneInfo]]:
    return of_readable([lanes(queue) for queue in queues])


def _next_jobs(search: Search, size: int) -> Plan[list[JobInfo]]:
    return (yield from described((yield from search.take(size, SCAN))))


def _names(name: str | JobFunction[..., Any] | None) -> tuple[str, ...]:
    if isinstance(name, JobFunction):
        return (name.name, *name.defaults.aliases)
    if name is not None and not isinstance(name, str):
        raise InvalidInputError(f"name must be a job or its name, not {name!r:.200}")
    return () if name is None else (name,)
