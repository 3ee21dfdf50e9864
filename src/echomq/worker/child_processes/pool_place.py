"""A `Place` is one numbered position in the process pool, with the job process that occupies it.

To *load* is to start a process if the place has none, and to have it build a job's worker-scoped dependencies. A load
belongs to the place, so it continues if its job is cancelled. `needs_of` is that job's name, or None if the job has no
such dependencies.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any, Final

from echomq.protocol.backoff import Exponential, delay_ms
from echomq.runtime.error_text import one_line
from echomq.worker.child_processes.process_handle import JobProcess
from echomq.worker.child_processes.process_link import exit_text

log: Final = logging.getLogger("echomq.worker")

PROCESS_VARIABLE: Final = "ECHOMQ_PROCESS"
"""EchoMQ sets this variable before it imports your app, so that each process can choose a GPU.

In a job process it is the number of the process's position in the pool, from 0, and unique across `--processes`. In a
worker of `echomq worker` or a `Supervisor`, it is the number of that worker, from 0. With `--preload`, it is set after
the import and before the startup hooks.
"""

_BACKOFF: Final = Exponential(base=500, cap=30_000)
_AFTER_LOSS_S: Final = 0.5
"""The pause before a process with a lost lifespan is replaced, in case each new process loses its lifespan too."""
_LONG_LOAD_S: Final = 10.0
"""A warning is logged when a load has taken this long, and again each time its duration doubles."""


class Place:
    """A numbered position in the process pool.

    It starts and ends its processes with `start` and `end`, and calls `on_change` whenever it may have become ready.
    """

    def __init__(
        self,
        number: int | None,
        start: Callable[[int | None], JobProcess],
        end: Callable[[JobProcess], None],
        on_change: Callable[[Place], None],
    ) -> None:
        self._number, self._start, self._end, self._on_change = number, start, end, on_change
        self._name = "an isolated job process" if number is None else f"job process number {number}"
        self.process: JobProcess | None = None
        self._predecessor: JobProcess | None = None
        self.has_job = False
        self.task: asyncio.Task[object] | None = None
        """The background task that is loading the place's process or finishing a cancelled batch, if any."""
        self._task_is_for: str | None = None
        self._tried: set[str | None] = set()
        self.errors: dict[str | None, str] = {}
        """The error of each job whose process or dependencies failed to load here, by job name, oldest first.

        An entry is removed when a later load succeeds.
        """
        self._failures = 0
        self.backoff: asyncio.TimerHandle | None = None
        self._long_load: asyncio.TimerHandle

    def has_loaded(self, needs_of: str | None) -> bool:
        return self.process is not None and needs_of in self.process.loaded and self.process.takes_jobs

    def is_ready(self, needs_of: str | None, *, fresh: bool = False) -> bool:
        """Whether a job can start in this place at once. With `fresh`, the process must not have run any job."""
        return self.task is None and self.has_loaded(needs_of) and not (fresh and self._is_used())

    def fit(self, needs_of: str | None, *, fresh: bool) -> tuple[bool, ...]:
        """Return a sort key for how well this place suits a job. A larger key is better.

        The ranking prefers a place where the job can start soon, and then one that has already tried to load the
        job's dependencies, so that few processes have to load them.
        """
        return (
            self.is_ready(needs_of, fresh=fresh),
            not (fresh and self._is_used()),
            self.task is None or self._task_is_for == needs_of,
            needs_of in self._tried,
            needs_of not in self.errors,
            self.task is not None,
            self.process is not None,
        )

    def begin_load(self, needs_of: str | None, *, fresh: bool = False) -> None:
        """In the background, start a process if needed and build the dependencies of the job `needs_of`."""
        if self.process is not None and (not self.process.takes_jobs or (fresh and self._is_used())):
            self.retire()
        self._tried.add(needs_of)
        self.begin(self._load(needs_of), needs_of)

    def begin(self, work: Coroutine[Any, Any, object], needs_of: str | None) -> None:
        """Run `work` as this place's background task. No job waits for the work, but it keeps the process busy."""

        def ended(_: object) -> None:
            self.task = None
            self._on_change(self)

        self.task, self._task_is_for = asyncio.create_task(work, context=Context()), needs_of
        self.task.add_done_callback(ended)

    def retire(self) -> None:
        """Let the process run its shutdown hooks and exit."""
        if (process := self.process) is not None:
            self.process, self._predecessor = None, process
            self._end(process)

    def close(self) -> None:
        """End the process, without waiting for a load."""
        if self.backoff is not None:
            self.backoff.cancel()
        if self.task is not None and self.task.cancel() and self.process is not None:
            self.process.kill("it was still loading, and no job is waiting for it")
        self.retire()

    def _is_used(self) -> bool:
        return self.process is not None and self.process.jobs > 0

    async def _load(self, needs_of: str | None) -> None:
        self._warn_after(_LONG_LOAD_S, _LONG_LOAD_S, needs_of)
        try:
            await (self.process or await self._new_process()).ready(needs_of)
        except Exception as error:  # noqa: BLE001  (whatever it is, the waiting job must hear of it)
            self.errors.pop(needs_of, None)
            self.errors[needs_of] = one_line(error, 500) or type(error).__name__
            if self._number is not None:
                log.error("job process number %d could not load: %s", self._number, error)
            # The load failed, so replace the process to clear any state that the failure left. Keep the process,
            # though, if it has already built the dependencies of other jobs.
            if self.process is not None and not any(self.process.loaded):
                self.retire()
            self._back_off()
        else:
            if self.errors.pop(needs_of, None) is not None:
                log.info("%s has now loaded", self._name)
            if not self.errors:
                self._failures = 0
        finally:
            self._long_load.cancel()

    async def _new_process(self) -> JobProcess:
        if self._predecessor is not None and self._predecessor.lifespan_lost.done():
            await asyncio.sleep(_AFTER_LOSS_S)
        if self._predecessor is not None and self._predecessor.has_dependencies:
            # Wait until the previous process has exited, because a GPU may lack the memory for two copies of the
            # dependencies.
            await asyncio.shield(self._predecessor.exited)
        process = self.process = self._start(self._number)
        process.exited.add_done_callback(lambda exited: self._on_exit(process, exited.result()))
        process.lifespan_lost.add_done_callback(lambda lost: self._on_lifespan_lost(process, lost.result()))
        return process

    def _is_idle_with(self, process: JobProcess) -> bool:
        return process is self.process and self.task is None and not self.has_job

    def _on_lifespan_lost(self, process: JobProcess, why: str) -> None:
        log.warning("%s will be replaced, because %s", self._name, why)
        if self._is_idle_with(process):
            self.retire()
            self._on_change(self)

    def _on_exit(self, process: JobProcess, code: int) -> None:
        if self._is_idle_with(process):
            if not process.is_killed:
                log.warning("%s ended with %s while it was idle", self._name, exit_text(code))
                self._back_off()
            self.retire()
            self._on_change(self)

    def _back_off(self) -> None:
        def end_backoff() -> None:
            self.backoff = None
            self._on_change(self)

        if self.backoff is not None:
            self.backoff.cancel()
        self._failures += 1
        self.backoff = asyncio.get_running_loop().call_later(delay_ms(_BACKOFF, self._failures) / 1_000, end_backoff)

    def _warn_after(self, wait_s: float, total_s: float, needs_of: str | None) -> None:
        def warn() -> None:
            target = "the app" if needs_of is None else f"the dependencies of {needs_of}"
            doing = "waiting for the previous process to exit" if self.process is None else f"loading {target}"
            log.warning("%s is still %s after %g s", self._name, doing, total_s)
            self._warn_after(total_s, 2 * total_s, needs_of)

        self._long_load = asyncio.get_running_loop().call_later(wait_s, warn)
