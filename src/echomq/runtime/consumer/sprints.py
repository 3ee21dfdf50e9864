"""Runs very short plain functions back to back in one thread and one slot. Such a series of jobs is a *sprint*.

Threads that run side by side pass the GIL around at each system call, which costs more than such a function. So the
thread of a sprint takes each next job by itself, and the event loop sleeps meanwhile, for about 2 ms at most.

A job that is still running then keeps the thread and the slot as an ordinary job, and the jobs behind it wait for
another slot. A queue stops sprinting if that happens too often.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextvars import copy_context
from time import monotonic
from typing import Final

from echomq.protocol.replies import Claimed
from echomq.runtime import fork_guard
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import current
from echomq.runtime.consumer.handler_runner import BRIEF_S, LEAST_BRIEF_RUNS, InThread, Runner
from echomq.runtime.consumer.slots import Slots
from echomq.runtime.events.observers import Telemetry
from echomq.runtime.outcomes import Done
from echomq.runtime.thread_pool import ThreadShortageError

SPRINT_S: Final = 0.002
"""For how long a sprint starts jobs."""
LAST_JOB_S: Final = 0.0003
"""How much longer the event loop waits for it."""

_FIRST_RUNS: Final = 8
"""A queue sprints once it has had this many more brief runs than others."""

_FIRST_CREDIT_S: Final = 0.004
_MAX_CREDIT_S: Final = 0.02
"""Sprints may fall this far behind one job per `BRIEF_S`, if they were ahead by as much before."""


class _Sprint:
    """What a sprint's thread shares with the event loop."""

    def __init__(self, jobs: list[ActiveJob]) -> None:
        self._jobs = jobs
        self._lock = threading.Lock()
        self._is_over = False
        self._returned = threading.Lock()
        self._returned.acquire()
        self.done: list[Done] = []
        """The outcomes of the first jobs."""
        self.running: tuple[ActiveJob, InThread] | None = None
        """The job after those, if it has started."""
        self.needs_loop = False
        """Whether the job after those can only be started by the event loop."""

    def run(self, route: Callable[[Claimed], InThread | None], until: float) -> object:
        """Start jobs until that monotonic time, in the sprint's thread. Return the value of the job in `running`."""
        forks, lock = fork_guard.forks, self._lock
        try:
            for active in self._jobs:
                with lock:
                    if self._is_over or (now := monotonic()) > until:
                        return None
                    current.set(active)
                    self.needs_loop = True  # also if `route` raises
                    if active.reason is not None or now >= active.lease_ends or (work := route(active.job)) is None:
                        return None
                    active.claimed_at, active.has_started = now, True
                    self.running, self.needs_loop = (active, work), False
                value = work.run()
                if type(value) is not Done or fork_guard.forks != forks:
                    return value
                with lock:
                    if self._is_over:
                        return value  # type: ignore[unreachable]  # the event loop sets the flag meanwhile
                    self.done.append(value)
                    self.running = None
            return None
        finally:
            self._returned.release()

    def wait(self, seconds: float) -> None:
        """Block the event loop until the thread has returned, or for so long. Nothing changes afterwards."""
        try:
            self._returned.acquire(timeout=seconds)
        finally:
            with self._lock:
                self._is_over = True


class Sprints:
    """Decides whether a queue's jobs run in sprints, and runs those. `route` is the `Router.route_in_thread`."""

    def __init__(
        self, slots: Slots, runner: Runner, route: Callable[[Claimed], InThread | None], telemetry: Telemetry
    ) -> None:
        self._slots = slots
        self._runner = runner
        self._route = route
        self._telemetry = telemetry
        self._context = copy_context()
        self._credit_s = _FIRST_CREDIT_S

    @property
    def are_on(self) -> bool:
        """Whether jobs that are claimed ahead run in sprints. They don't while observers must hear of each start."""
        return self._runner.brief_runs >= _FIRST_RUNS and not self._telemetry.observers

    def doubt(self) -> None:
        """Wait for a few more brief runs before the next sprint."""
        self._runner.brief_runs = min(self._runner.brief_runs, 0)

    def run(self, start_by: float) -> bool:
        """Run a sprint if the queue may, starting no job after `start_by`.

        Return False if it is left to the event loop to start the next job.
        """
        slots, runner, began_at = self._slots, self._runner, monotonic()
        if not (self.are_on and slots.book_for_sprint()):
            return False
        sprint = _Sprint(list(slots.unstarted))
        context, until = self._context.copy(), min(began_at + SPRINT_S, start_by)
        try:
            runner.threads.run(self._on_returned, sprint, lambda: context.run(sprint.run, self._route, until))
        except ThreadShortageError:
            return False
        try:
            sprint.wait(SPRINT_S + LAST_JOB_S)
        finally:  # a signal handler may raise, and the jobs that have run must not start again
            self._judge(len(sprint.done), monotonic() - began_at)
            for outcome in sprint.done:
                runner.end(slots.ran_in_sprint(), outcome)
            if sprint.running is not None:
                slots.start_next()
                runner.watch_thread(*sprint.running, [sprint.running[0].claimed_at])
        return not sprint.needs_loop

    def _judge(self, jobs: int, took_s: float) -> None:
        """Stop sprinting for a while if it doesn't pay."""
        self._credit_s = min(self._credit_s + jobs * BRIEF_S - took_s, _MAX_CREDIT_S)
        if self._credit_s < 0:
            self._runner.brief_runs, self._credit_s = LEAST_BRIEF_RUNS, _FIRST_CREDIT_S

    def _on_returned(self, sprint: _Sprint, value: object, error: BaseException | None) -> None:
        if sprint.running is not None:
            self._runner.on_thread_returned(sprint.running[0], value, error)
