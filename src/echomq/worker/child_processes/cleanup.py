"""Gives a job with `cleanup` time to end after a timeout or a cancel.

The other side is `worker/inside_job_process/interrupter.py`.

An interrupted function may leave subprocesses, threads and tasks running, so its process is ended afterwards. The job's
task goes on until then, so the job keeps its lease, its slot and its place in its lane.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Any, Final

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import STOPPING
from echomq.runtime.consumer import shutdown
from echomq.runtime.consumer.handler_runner import current_runner
from echomq.runtime.outcomes import Done, Outcome
from echomq.worker.child_processes.process_handle import JobProcess

_HURRIED_S: Final = 0.9 * shutdown.CANCEL_S
"""The time to clean up at a stop or with a lost lease. The process must be dead before the job is handed back."""
_KILLED_S: Final = 1.0
"""How long to wait for a killed process to exit, which frees its file locks and ports."""
_POLL_S: Final = 0.05


class Cleanup:
    """The time that one run of the job `active` has to clean up. `limit_ms` returns its timeout, with extensions."""

    def __init__(self, seconds: float, active: ActiveJob, limit_ms: Callable[[], int | None]) -> None:
        self._seconds, self._active, self._limit_ms = seconds, active, limit_ms
        self._runner, self._loop = current_runner.get(), asyncio.get_running_loop()
        self._hurried_until = math.inf

    async def around(self, run: Awaitable[Outcome], process: JobProcess) -> Outcome:
        """Await a run in `process`. If it times out or is cancelled, interrupt its function, and then end the process.

        Raises the `TimeoutError` if the function had to be killed. A cancellation that arrives before the function's
        outcome is raised, unless the job completes.
        """
        self._runner.with_cleanup.add(self._active)
        try:
            return await run
        except (TimeoutError, asyncio.CancelledError) as error:
            until = self._loop.time() + self._seconds
            outcome, cause = await self._end_function(process, error, until)
            if outcome is None:
                process.kill("its job did not finish its cleanup in time")
            else:
                process.ask_to_exit()
                await self._wait_for_exit(process, until)
                process.kill(f"it did not shut down within the cleanup time of job {self._active.job.id}")
            await self._wait_for_exit(process, self._loop.time() + _KILLED_S)
        finally:
            self._runner.with_cleanup.discard(self._active)
        if outcome is not None and (isinstance(cause, TimeoutError) or isinstance(outcome, Done)):
            return outcome
        raise cause

    async def _end_function(
        self, process: JobProcess, cause: BaseException, until: float
    ) -> tuple[Outcome | None, BaseException]:
        """Return the job's outcome, and `cause` or a later cancellation. The outcome is None if none came in time."""
        self._interrupt(process, cause)
        outcome = asyncio.ensure_future(process.outcome())
        while cancellation := await self._wait(outcome, until):
            self._interrupt(process, cause := cancellation)
        return None if outcome.cancel() or outcome.exception() else outcome.result(), cause

    async def _wait_for_exit(self, process: JobProcess, until: float) -> None:
        while await self._wait(process.exited, until) and (task := asyncio.current_task()):
            task.uncancel()  # the attempt is over, so a stopping worker must record its failure, not hand the job back

    async def _wait(self, future: asyncio.Future[Any], until: float) -> asyncio.CancelledError | None:
        """Wait until `future` is done or the time is over. If the job's task is cancelled, return that error."""
        while not future.done() and (now := self._loop.time()) < (until := min(until, self._hurried_until)):
            # Poll, because a job that is already cancelled gets no further cancellation when it loses its lease.
            if self._runner.shutting_down or self._active.lost:
                self._hurried_until = min(self._hurried_until, now + _HURRIED_S)
            try:
                await asyncio.wait((future,), timeout=min(until - now, _POLL_S))
            except asyncio.CancelledError as cancellation:
                return cancellation
        return None

    def _interrupt(self, process: JobProcess, cause: BaseException) -> None:
        if isinstance(cause, TimeoutError):
            process.interrupt(f"not done after {self._limit_ms()} ms", is_timeout=True)
        else:
            process.interrupt(self._active.reason or STOPPING)
