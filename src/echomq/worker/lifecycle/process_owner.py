"""The parts that `Worker.run` adds to `Worker.serve`: an event loop, stop signals, and deciding to end the process.

`process_end.py` ends the process, and `own_process.py` has the calls to the interpreter and the operating system.
"""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from functools import partial
from typing import Protocol

from echomq._system import system
from echomq.app.payload.encoding import name_in
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer import abandoned_tasks
from echomq.runtime.consumer.held_jobs import HeldJobs
from echomq.worker.execution.host import Host
from echomq.worker.execution.job_log import JobLog
from echomq.worker.execution.lapsed_jobs import ALONE_FROM
from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S
from echomq.worker.lifecycle import exit_watch, own_process
from echomq.worker.lifecycle.own_process import call_after, log
from echomq.worker.lifecycle.process_end import ProcessEnd
from echomq.worker.lifecycle.recycling import Restart
from echomq.worker.lifecycle.signals import RecentSignals, StopSignals, watch_signals_after_loop
from echomq.worker.stopping import Stopping


class _Worker(Protocol):
    standalone: bool
    supervised: bool
    worn: str | None

    async def serve(self) -> None: ...
    def stop(self) -> None: ...


class ProcessOwner:
    """Runs a worker's event loop, handles its signals and decides when to end its process.

    Outside `run`, it never ends the process.
    """

    def __init__(self, worker: _Worker, stopping: Stopping, host: Host, job_log: JobLog) -> None:
        self._worker = worker
        self._stopping = stopping
        self._host = host
        self.end_s = stopping.grace_ms / 1_000 + own_process.MARGIN_S
        """How long this process, or one of its job processes, may take to end."""
        self._end = ProcessEnd(host.lifespan, job_log, self.end_s, self._due_restart, self._exit_code)
        self.owns_process = False
        self._restart: Restart | None = None
        self._was_signalled = False
        self._was_cut_short = False
        self._signals = RecentSignals()

    @property
    def is_replaceable(self) -> bool:
        """Whether a new process will replace the worker if it stops at a recycling limit."""
        return self._worker.supervised or (self._restart is not None and not self._stopping.was_ever_requested)

    def run(self, restart: Restart | None = None) -> None:
        """See `Worker.run`. `restart` replaces the process when the worker reaches a recycling limit."""
        own_process.check_can_run_loop()
        self.owns_process = self._is_dedicated() or own_process.is_main_program()
        self._restart, self._was_signalled, self._was_cut_short = restart, False, False
        self._signals = RecentSignals()
        if self.owns_process:
            own_process.leave_pid_1()
            system.use_utf8()
        if self._is_dedicated():
            own_process.print_line_by_line()
        try:
            with nullcontext() if self._is_dedicated() else own_process.keeping_signal_handlers():
                self._run_loop()
        finally:
            self.owns_process = False

    def _run_loop(self) -> None:
        # Don't use the runner in a `with` block, because exiting the block would wait for every thread.
        runner = own_process.new_runner()
        try:
            own_process.run_to_completion(runner, self._serve_with_signals(), lambda: self._stopping.takes_requests)
        except BaseException:
            if self._stopping.has_failed:
                with suppress(Exception):  # what broke the worker may break this too, and must not hide the cause
                    self._close_or_exit(runner)
            else:
                runner.close()
            raise
        self._close_or_exit(runner)

    def _close_or_exit(self, runner: asyncio.Runner) -> None:
        """Close the loop of a worker that has stopped, or end the process if a job or a hook may still be running."""
        stopping, host = self._stopping, self._host
        running = host.in_threads or abandoned_tasks.still_running(runner.get_loop())
        cannot_wait = self._due_restart() is not None or (self._is_dedicated() and stopping.at_once.is_set())
        if not (running or cannot_wait or self._was_cut_short or host.lifespan.stuck):
            # Start watching first, because closing the runner waits for the threads of its executor.
            if self._may_end_process():
                exit_watch.name_leftover_threads()
            is_replaced = self._worker.supervised and self._worker.worn is not None
            if is_replaced or (stopping.has_failed and self._is_dedicated()):
                exit_watch.limit_exit(self.end_s, self._exit_code())
            runner.close()
            if self._worker.standalone:
                self._signals.ignore_duplicates_at_exit()
        elif self._may_end_process():
            if not self._worker.supervised:
                stop = partial(stopping.stop_soon, at_once=self._is_stopping())
                watch_signals_after_loop(stop, self._end.now, self._signals)
            self._end.in_order()
        else:
            if host.in_threads:
                log.warning(
                    "the worker has stopped, but some jobs are still running in threads; their results will be ignored"
                )
            own_process.close_without_waiting(runner.get_loop())

    async def _serve_with_signals(self) -> None:
        with StopSignals(
            self._on_signal,
            is_stopping=self._is_stopping,
            may_exit=lambda: self._stopping.may_exit and self.owns_process,
            end=self._end.now,
            on_first=self._stopping.note_request,
            grace_ms=self._stopping.grace_ms,
            supervised=self._worker.supervised,
            arrivals=self._signals,
        ):
            await self._worker.serve()

    def _on_signal(self) -> None:
        self._was_signalled = True
        self._worker.stop()

    # Methods that the worker calls while it serves

    def note_cut_short(self) -> None:
        """Record that the worker abandoned its startup, its stop or an overdue job, which may still be running."""
        self._was_cut_short = True

    def hold(self, held: HeldJobs, queue: str, active: ActiveJob, is_running: bool, *, can_isolate: bool) -> bool:
        """Return whether a job that outlasted the grace period must not be handed back now.

        A job that may still be running is added to `held`, and handed back only when the process exits. So no job is
        held if the worker is not allowed to end its process.
        """
        self.note_cut_short()
        if can_isolate and self._must_stall(active):
            log.warning(
                "job %s (%s) was still running after the worker failed, and may have caused that; it will "
                "stall instead of being handed back, and will be isolated after its second stall",
                active.job.id,
                name_in(active.job.payload, len(active.job.payload)),
            )
            if self._may_end_process():
                held.add(queue, active, stalls=True)
            return True
        is_running = is_running or (queue in self._host.batches.capacities and self._host.batches.is_calling)
        return self._may_end_process() and self._end.hold(held, queue, active, is_running=is_running)

    def _must_stall(self, active: ActiveJob) -> bool:
        """Whether a job is suspected of making the worker fail. If it were handed back, it could stop every worker.

        It stalls only until it is isolated, so that a service's restarts never make an innocent job dead.
        """
        is_suspect = active.has_started and active.job.stalled < ALONE_FROM
        return is_suspect and self._stopping.has_failed and not self._is_stopping()

    def hurry(self) -> None:
        """End the process after a short delay, even if shutdown hooks or `atexit` functions are still running.

        Safe in any thread.
        """
        self._end_after(CLEANUP_TIMEOUT_S, "the worker was told to stop at once")

    def limit_end_of_broken_worker(self) -> None:
        """End the process after `end_s`, even if a shutdown hook blocks the event loop."""
        self._end_after(self.end_s, "the broken worker did not stop in time")

    def _end_after(self, seconds: float, why: str) -> None:
        def end() -> None:
            if self._may_end_process():
                self._end.now(why)

        if self._may_end_process():
            call_after(seconds, end)

    def limit_hooks_before_restart(self) -> None:
        """If the process is to be restarted, give the shutdown hooks no longer than the grace period."""
        if self._due_restart() is not None:
            call_after(max(self._stopping.grace_ms / 1_000, CLEANUP_TIMEOUT_S), self._end.restart_despite_hooks)

    def on_tasks_cancelled(self) -> None:
        """Exit without handing jobs back, because a job has cancelled the worker's own tasks.

        This does nothing if the worker is stopping or doesn't own the process, since the cause may then not be a job.
        """
        if self.owns_process and not self._is_stopping():
            log.error(
                "a job cancelled the worker's tasks or stopped its event loop; the worker is exiting, and its active "
                "jobs will stall"
            )
            own_process.end_process(1)

    def _exit_code(self) -> int:
        return 1 if self._stopping.has_failed else 0

    def _is_dedicated(self) -> bool:
        return self._worker.standalone or self._worker.supervised

    def _is_stopping(self) -> bool:
        return self._stopping.requested.is_set()

    def _may_end_process(self) -> bool:
        return self.owns_process and (self._is_dedicated() or self._was_signalled)

    def _due_restart(self) -> Restart | None:
        return None if self._worker.worn is None or self._stopping.was_ever_requested else self._restart
