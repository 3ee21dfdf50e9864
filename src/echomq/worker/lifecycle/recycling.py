"""When and how a worker process is replaced: after too many jobs, too much memory or too many stuck threads.

This is a remedy for code that leaks. The process exits between jobs, never during one.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Collection
from typing import Final, NoReturn

from echomq._system import system
from echomq.identity.errors import InvalidInputError
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency
from echomq.worker.child_processes.process_link import current_folder, end_template
from echomq.worker.child_processes.release import own_command
from echomq.worker.lifecycle.own_process import end_process, flush_output, log

_POLL_S: Final = 1.0
_LAST_JOBS_POLL_S: Final = 0.01
_DECLINE_S: Final = 0.2
"""How long a job process may take to find that it cannot run a job."""
STUCK: Final = "all of the worker's slots are held by functions that are still running after their timeout"
_RESTARTED: Final = "_ECHOMQ_RESTARTED"


def check_max_rss(max_rss: int) -> None:
    """Raise `InvalidInputError` if this process exceeds `max_rss` bytes before its first job.

    Its replacement would be just as large, so no job would ever run.
    """
    if (size := system.rss_bytes()) > max_rss:
        raise InvalidInputError(
            f"max_rss is {max_rss:,} bytes, but a worker of this app already uses {size:,} bytes before its first "
            f"job: raise the limit, for example to {2 * size / 1000000.0:,.0f}M"
        )


async def limit_reached(
    budget: SharedConcurrency,
    max_rss: int | None,
    stuck: Callable[[], bool],
    unfinished_jobs: Callable[[], Collection[ActiveJob]],
) -> str:
    """Wait until the worker has claimed `max_jobs`, exceeds `max_rss` bytes or is `stuck`, and return the reason.

    `stuck()` must be true at two consecutive checks, because a timed-out function that polls `cancelled` needs a moment
    to notice and return.
    """
    was_stuck = False
    spent = asyncio.ensure_future(_max_jobs_reached(budget, unfinished_jobs))
    try:
        while not spent.done():
            if max_rss is not None and (size := system.rss_bytes()) > max_rss:
                return (
                    f"the worker is using {size / 1000000.0:,.0f} MB of memory, over its limit of "
                    f"{max_rss / 1000000.0:,.0f} MB"
                )
            if was_stuck and stuck():
                return STUCK
            was_stuck = stuck()
            await asyncio.wait((spent,), timeout=_POLL_S)
        return "the worker has reached its max_jobs limit"
    finally:
        spent.cancel()


async def _max_jobs_reached(budget: SharedConcurrency, unfinished_jobs: Callable[[], Collection[ActiveJob]]) -> None:
    """Wait until the worker has claimed `max_jobs`, not counting the jobs that it declines.

    A job is declined before it starts, or just after it has reached a job process. So at the limit, this waits until
    the last jobs have ended, or one of them has been running for a moment.
    """
    running_s = 0.0
    while True:
        if not budget.internal_is_spent:
            running_s = 0.0
            await budget.spent.next()
        await asyncio.sleep(_LAST_JOBS_POLL_S)
        jobs = unfinished_jobs()
        if any(active.has_started for active in jobs):
            running_s += _LAST_JOBS_POLL_S
        if budget.internal_is_spent and (not jobs or running_s >= _DECLINE_S):
            return


class Restart:
    """Restarts `echomq worker` with `exec`, which is the only way to get rid of threads that never return.

    The process keeps its id, parent and standard streams, so programs that monitor or signal it notice nothing. Create
    this before the app is imported, because the import may change the environment and the working directory.
    """

    def __init__(self) -> None:
        if path := os.environ.pop(_RESTARTED, None):
            sys.path[:] = path.split(os.pathsep)  # a `.pth` file may name a link that has moved to another release
            _exit_on_signals()
            signal.pthread_sigmask(signal.SIG_UNBLOCK, system.STOP_SIGNALS)
        self._command = own_command()
        self._environment = {**os.environ, _RESTARTED: os.pathsep.join(map(str, sys.path))}
        self._folder = current_folder()

    def __call__(self) -> NoReturn:
        """Run the same command again. Call it in any thread, when the worker has stopped and has no active jobs."""
        if threading.current_thread() is threading.main_thread():
            _exit_on_signals()
        # An alarm that a job set would survive `exec`, but its handler would not.
        signal.setitimer(signal.ITIMER_REAL, 0)
        flush_output()
        end_template()  # the new program could not reap the template, and may need a port or lock that it holds
        # Block stop signals until the new program can handle them by exiting with code 0.
        signal.pthread_sigmask(signal.SIG_BLOCK, system.STOP_SIGNALS)
        try:
            if self._folder is not None:
                os.chdir(self._folder)
            os.execve(sys.executable, self._command, self._environment)  # noqa: S606  (our own command line)
        except OSError as error:
            log.error("could not restart the worker, exiting: %s", error)
        end_process(1)


def _exit_on_signals() -> None:
    """Make stop signals exit immediately, since no job is active. A signal that `nohup` ignores stays ignored."""

    def handler(*_: object) -> None:
        end_process()

    for number in system.STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)
