"""Ends a worker's process when a normal exit isn't possible, because a job or a hook may still be running.

After the shutdown hooks, the `atexit` functions run. Only then are the jobs that are still running handed back. The
process exits immediately afterwards, so that no job overlaps with its next run.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from concurrent.futures import thread as executor_threads
from functools import partial
from itertools import pairwise
from traceback import walk_stack
from types import CodeType
from typing import NoReturn

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.held_jobs import HeldJobs, warn_not_handed_back
from echomq.worker.execution.job_log import JobLog
from echomq.worker.execution.lifespan import Lifespan
from echomq.worker.lifecycle import own_process
from echomq.worker.lifecycle.own_process import call_after, log
from echomq.worker.lifecycle.recycling import Restart


class ProcessEnd:
    """Ends the process, or restarts it if `restart()` returns a `Restart`. `atexit` functions get `limit_s` seconds."""

    def __init__(
        self,
        lifespan: Lifespan,
        job_log: JobLog,
        limit_s: float,
        restart: Callable[[], Restart | None],
        exit_code: Callable[[], int],
    ) -> None:
        self._lifespan = lifespan
        self._job_log = job_log
        self._limit_s = limit_s
        self._restart = restart
        self._exit_code = exit_code
        self._held: HeldJobs | None = None
        # Neither lock is ever released, so a second thread blocks until the first has ended the process.
        self._in_order = threading.Lock()
        self._now = threading.Lock()

    def hold(self, held: HeldJobs, queue: str, active: ActiveJob, *, is_running: bool) -> bool:
        """Add a job to `held` if its code may still be running, and return whether it was added.

        A held job is handed back to its queue only when the process exits, so that it never runs in two workers at
        once.
        """
        if not (is_running or _is_an_executor_busy()):
            return False
        log.info("job %s may still be running, so it will be handed back when this process exits", active.job.id)
        self._held = held
        held.add(queue, active)
        return True

    def in_order(self) -> NoReturn:
        """Run the `atexit` functions, then end the process. Safe in any thread."""
        self._in_order.acquire()
        call_after(self._limit_s, partial(self.now, f"the atexit functions did not finish within {self._limit_s:g} s"))
        own_process.run_exit_functions()
        self.now()

    def restart_despite_hooks(self) -> None:
        """If a restart is due but a shutdown hook has not finished, restart the process anyway.

        The hook may be waiting for a resource that a stuck thread holds.
        """
        if self._restart() is not None and not self._in_order.locked():
            log.warning("the grace period is over; no longer waiting for %s", self._describe_unfinished())
            self.in_order()

    def now(self, why: str | None = None) -> NoReturn:
        """Hand back the held jobs and end the process. `why` is the reason for not waiting. Safe in any thread."""
        self._now.acquire()
        held: list[tuple[str, ActiveJob]] = []
        obstacles: dict[ActiveJob, str] = {}
        if self._held is not None:
            own_process.call_briefly(self._held.prepare)
            held, obstacles = self._held.jobs(), self._held.obstacles
        ready = [(queue, active) for queue, active in held if active not in obstacles]

        def write_log() -> None:
            if why is not None:
                jobs = "and handing back the jobs that are still running" if held else "with no active jobs"
                log.warning("%s; exiting %s, without waiting for %s", why, jobs, self._describe_unfinished())
            for queue, active in held:
                if active in obstacles:
                    warn_not_handed_back(queue, active, obstacles[active])
                else:
                    self._job_log.told(queue, active, None)

        own_process.call_briefly(write_log)
        if (restart := self._restart()) is not None:
            restart()
        own_process.end_process(
            self._exit_code(), partial(self._held.hand_back, ready) if self._held and ready else None
        )

    def _describe_unfinished(self) -> str:
        for stack in _stacks():
            for called, caller in pairwise(stack):
                if caller is own_process.run_exit_functions.__code__:
                    return f"the atexit function {called.co_qualname}"
        return self._lifespan.closing or "unfinished work"


def _is_an_executor_busy() -> bool:
    """Return whether a cancelled coroutine may have left work in `asyncio.to_thread` or `sync_to_async`."""
    return any(
        code.co_name == "run" and code.co_filename == executor_threads.__file__ for stack in _stacks() for code in stack
    )


def _stacks() -> list[list[CodeType]]:
    """Return the code objects on each thread's stack, innermost first."""
    frames = sys._current_frames().values()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  (it is documented)
    return [[frame.f_code for frame, _ in walk_stack(top)] for top in frames]
