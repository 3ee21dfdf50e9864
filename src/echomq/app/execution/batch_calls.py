"""One call of a batch function: in a task, in a thread or in a job process. `batches.py` decides who is in it.

The timeout, the dependencies and the frameworks' scopes belong to the call.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from echomq.app.execution.batches import Answers, Member, may_start
from echomq.app.execution.framework_scopes import batch_call_layers
from echomq.app.execution.lifespan import Lifespan
from echomq.app.execution.middleware_runner import MiddlewareRunner
from echomq.app.execution.side_threads import SideThreads
from echomq.app.execution.timeouts import coroutine_error
from echomq.app.jobs.batch import call_with_items
from echomq.app.jobs.job_context import JobContext, in_call, start_clocks
from echomq.app.jobs.job_function import JobFunction
from echomq.app.processes.process_pool import JobProcessDiedError, JobProcessUnavailableError, Outcomes, ProcessPool
from echomq.identity.text import counted
from echomq.protocol.replies import Claimed
from echomq.runtime.consumer import abandoned_tasks
from echomq.runtime.timed_out_threads import TimedOutThreads

log: Final = logging.getLogger("echomq.worker")

MAX_TIMED_OUT: Final = 32
"""With this many calls running in threads past their timeout, a worker is stuck. Halving 5,000 items can leave 14."""

_MAX_THREADS: Final = 10_000
"""Never reached: `calls` limits the threads, and a worker that is stuck claims no more."""


class LocalCalls:
    """Calls batch functions in this process. Each member gives its job's arguments.

    `in_threads` gets an entry for as long as a plain function runs.
    """

    def __init__(self, lifespan: Lifespan, in_threads: set[object]) -> None:
        self._lifespan = lifespan
        self._in_threads = in_threads
        self.threads = SideThreads(most=_MAX_THREADS, name="echomq batch")
        self.timed_out = TimedOutThreads(MAX_TIMED_OUT)

    async def call(
        self,
        job: JobFunction[..., Any],
        side_threads: SideThreads,
        timeout_ms: int | None,
        members: list[Member],
        *,
        is_timed: bool,
    ) -> Answers:
        """Call the function once. Unless `is_timed`, the timeout is left to the parent worker."""
        jobs, ((_, *others), kwargs) = tuple(member.job for member in members), members[0].given
        args = [member.given[0][0] for member in members], *others
        life, function = self._lifespan, partial(call_with_items, job, jobs)
        layers = batch_call_layers() + life.layers
        scope = MiddlewareRunner(jobs[0], layers, job.arguments.needs, life.values, side_threads)
        start_clocks(jobs, timeout_ms)
        task: asyncio.Task[Any] = asyncio.create_task(
            _call_async(scope, jobs, function, args, kwargs)
            if job.is_coroutine
            else self.threads.run(partial(self._call_plain, scope, jobs, function, args, kwargs))
        )
        try:
            await asyncio.wait([task], timeout=timeout_ms / 1_000 if timeout_ms and is_timed else None)
        except asyncio.CancelledError:
            await _end(task)
            raise
        if task.done():
            return task.exception() or task.result()
        if job.is_coroutine:
            await _end(task)
            ended = task.result() if task.done() else asyncio.CancelledError()
            return coroutine_error(jobs[0], ended) if isinstance(ended, BaseException) else ended
        self._count_until_done(job, task)
        return TimeoutError(
            f"not done after {timeout_ms} ms; its function still runs in its thread, which nothing can stop "
            "(process=True can)"
        )

    def _call_plain(
        self,
        scope: MiddlewareRunner,
        jobs: Sequence[JobContext],
        function: Callable[..., Any],
        args: tuple[object, ...],
        kwargs: dict[str, object],
    ) -> object:
        self._in_threads.add(scope)
        try:
            with in_call(jobs):
                answers = scope.call_in_thread(function, args, kwargs)
        except BaseException as error:  # noqa: BLE001  (a SystemExit is the call's failure too)
            return scope.leave_in_thread(None, error) or error
        else:
            return scope.leave_in_thread(answers, None) or answers
        finally:
            self._in_threads.discard(scope)

    def _count_until_done(self, job: JobFunction[..., Any], task: asyncio.Task[None]) -> None:
        def returned(_: object) -> None:
            self.timed_out.count -= 1

        self.timed_out.count += 1
        task.add_done_callback(returned)
        abandoned_tasks.keep_alive(task)
        running = counted(self.timed_out.count, "such call is", "such calls are")
        log.error("a call of %s goes on past its time, in a thread that nothing can stop; %s left", job.name, running)
        if self.timed_out.count == MAX_TIMED_OUT:
            log.error("no job of a batch function is claimed until such a call returns or the process is restarted")


async def _call_async(
    scope: MiddlewareRunner,
    jobs: Sequence[JobContext],
    function: Callable[..., Any],
    args: tuple[object, ...],
    kwargs: dict[str, object],
) -> object:
    try:
        with in_call(jobs):
            answers = await scope.call(function, args, kwargs)
    except BaseException as error:  # noqa: BLE001  (a SystemExit is the call's failure too)
        return await scope.leave(None, error) or error
    return await scope.leave(answers, None) or answers


async def _end(task: asyncio.Task[None]) -> None:
    """Cancel a call's task, and abandon it if it goes on regardless."""
    task.cancel()
    abandoned_tasks.add(task)
    await asyncio.wait([task], timeout=abandoned_tasks.UNWIND_S)


async def call_in_process(
    pool: ProcessPool, job: JobFunction[..., Any], timeout_ms: int | None, members: list[Member]
) -> Answers:
    """Run the jobs in one job process, which collects them again. Each gives its claim, and gets its outcome."""
    claims: list[Claimed] = []

    async def check() -> Outcomes | None:
        """They may have waited long for the process."""
        may_start(members)
        claims.extend(member.given for member in members)
        return None if claims else Outcomes([])

    limit_s, needs_of = timeout_ms and timeout_ms / 1_000, job.name if job.arguments.needs else None
    try:
        ended = await pool.run(
            members[0].job.queue, claims, fresh=False, limit_s=limit_s, check=check, needs_of=needs_of
        )
    except (TimeoutError, JobProcessDiedError, JobProcessUnavailableError) as error:
        return error
    return ended.each if isinstance(ended, Outcomes) else [ended] * len(members)
