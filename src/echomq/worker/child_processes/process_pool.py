"""A worker's pool of job processes.

Jobs with `process=True` share a few reusable processes. A job that has stalled twice may have killed its workers, so it
gets a fresh process where it cannot harm other jobs. In both cases the worker sees at once when the process dies, and
counts a stall (`Lapsed`).

This module assigns each job a `Place` in the pool. For how a place loads and replaces its process, see `pool_place.py`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from echomq.app.app_loader import Address, last_folders
from echomq.protocol.replies import Claimed
from echomq.runtime.outcomes import Done, Outcome
from echomq.wire.loop_lifetime import plain_task
from echomq.worker.child_processes.cleanup import Cleanup
from echomq.worker.child_processes.pool_place import Place
from echomq.worker.child_processes.process_handle import (
    CANCEL_S,
    JobProcess,
    JobProcessDiedError,
    JobProcessUnavailableError,
    ignore_extension,
)
from echomq.worker.child_processes.process_link import current_folder

__all__ = ["JobProcess", "JobProcessDiedError", "JobProcessUnavailableError", "ProcessPool"]

_FINISH_S: Final = 30.0
"""How long a cancelled batch call may keep running in its process.

Letting the call finish avoids killing the process, whose replacement would have to build the dependencies again.
"""

_FAILED_LOAD_WAIT_S: Final = 0.5
"""How long a job waits for another try after its process or dependencies have failed to load.

Without this wait, the worker would claim and give up on one queued job after another at full speed.
"""


async def _run_within(
    limit_s: float | None,
    process: JobProcess,
    queue: str,
    claimed: Claimed | list[Claimed],
    on_extend: Callable[[int], None],
) -> Outcome:
    async with asyncio.timeout(limit_s) as limit:
        return await process.run(queue, claimed, partial(_extend, limit, on_extend))


def _extend(limit: asyncio.Timeout, on_extend: Callable[[int], None], more_ms: int) -> None:
    on_extend(more_ms)
    if (when := limit.when()) is not None:
        limit.reschedule(when + more_ms / 1_000)


def _left_s(limit: asyncio.Timeout | None) -> float:
    when = None if limit is None else limit.when()
    return math.inf if when is None else when - asyncio.get_running_loop().time()


class ProcessPool:
    """A pool of `size` job processes, numbered from `first_number`.

    Up to `size` more processes can run outside the pool, each for one stalled job that must run alone.

    `main` is a `JobProcessMain` that also takes the place's `number`. After each job, `should_recycle(process)` decides
    whether the process is replaced. A process gets `end_s` seconds to shut down. `imports` is passed on to
    `process_link.start`.
    """

    def __init__(
        self,
        main: Callable[..., int],
        address: Address,
        size: int,
        should_recycle: Callable[[JobProcess], bool],
        end_s: float,
        first_number: int = 0,
        *,
        imports: tuple[str, ...] = (),
    ) -> None:
        self._end_s = end_s
        self._main = main
        self._imports = imports
        self._address = address
        self._folder = current_folder()  # save the working directory now, before a job can change it
        self._last_folders = last_folders(address, self._folder)
        self._should_recycle = should_recycle
        self._places = [Place(first_number + n, self._start, self._end, self._on_change) for n in range(size)]
        self._free = self._places[::-1]
        """The places that no job is using or waiting for, the most recently used last."""
        self._warm: tuple[str | None, ...] = ()
        self._ever_failed: set[Place] = set()
        self._changed = asyncio.Event()
        self._all: set[JobProcess] = set()
        self._ending: set[asyncio.Future[None]] = set()
        self._is_stopping = self._killed = False
        self._place_limit = asyncio.Semaphore(size)
        self._extra_limit = asyncio.Semaphore(size)

    @property
    def is_full(self) -> bool:
        """Whether every place has a job."""
        return self._place_limit.locked()

    # Methods that run jobs

    async def run(
        self,
        queue: str,
        claimed: Claimed | list[Claimed],
        *,
        fresh: bool,
        limit_s: float | None,
        on_extend: Callable[[int], None] = ignore_extension,
        check: Callable[[], Awaitable[Outcome | None]] | None = None,
        needs_of: str | None = None,
        takes_place: bool = True,
        may_finish: Callable[[], bool] | None = None,
        cleanup: Cleanup | None = None,
    ) -> Outcome:
        """Run a job in a process, a single-use one if `fresh`, and return its outcome. For a batch, return `Outcomes`.

        Raises `JobProcessDiedError` if the process dies, and `JobProcessUnavailableError` if it fails to load. After
        `limit_s` seconds, plus any extensions (which are reported to `on_extend`), it kills the process and raises
        `TimeoutError`. Loading is outside that limit. Once the process is ready, `check()` may return an outcome in
        place of the run. Cancelling this call ends the job, unless `may_finish()` lets it go on for a while. With
        `cleanup`, a timeout or a cancellation first interrupts the job's function, and then ends the process.
        """
        async with self._place_limit if takes_place else self._extra_limit:
            place = await (self._acquire(needs_of, fresh=fresh) if takes_place else self._acquire_extra(needs_of))
            process, limit, place.has_job = place.process, None, True
            assert process is not None
            try:
                if check is not None and (refusal := await check()) is not None:
                    return refusal
                if cleanup is not None:
                    return await cleanup.around(_run_within(limit_s, process, queue, claimed, on_extend), process)
                if limit_s is None:
                    return await process.run(queue, claimed, on_extend)
                async with asyncio.timeout(limit_s) as limit:
                    return await process.run(queue, claimed, partial(_extend, limit, on_extend))
            except asyncio.CancelledError:
                if may_finish is not None and may_finish() and self._is_worth_keeping(process):
                    place.begin(process.cancel(min(_left_s(limit), _FINISH_S)), needs_of)
                elif isinstance(reported := await process.cancel(CANCEL_S), Done):
                    return reported  # the job finished before the cancel request arrived
                raise
            except BaseException:
                process.kill()
                if self._killed:
                    await asyncio.Event().wait()  # the pool killed the process; wait for the job to be released
                raise
            finally:
                place.has_job = False
                if fresh or not process.is_usable or self._should_recycle(process):
                    place.retire()
                if takes_place:
                    self._free.append(place)
                    self._on_change(place)

    def _is_worth_keeping(self, process: JobProcess) -> bool:
        return process.has_dependencies and not (self._is_stopping or self._should_recycle(process))

    async def _acquire(self, needs_of: str | None, *, fresh: bool) -> Place:
        """Take a free place, and wait until it is ready."""
        if self._free[-1].is_ready(needs_of, fresh=fresh):
            return self._free.pop()
        place, has_waited = max(reversed(self._free), key=lambda free: free.fit(needs_of, fresh=fresh)), False
        self._free.remove(place)
        try:
            while not place.is_ready(needs_of, fresh=fresh):
                error = place.errors.get(needs_of)
                # The job may switch to another place that becomes ready sooner, but only if this place will go on
                # loading without the job. That is the case if the pool is kept warm, or if the place is retrying a
                # failed load.
                may_move = error is not None or (self._warm and not fresh)
                if may_move and (other := next((free for free in self._free if free.is_ready(needs_of)), None)):
                    self._free[self._free.index(other)], place = place, other
                    continue
                if place.task is None and not self._killed:
                    if error is None:
                        place.begin_load(needs_of, fresh=fresh)
                    elif has_waited and not self.has_loaded(needs_of):
                        raise JobProcessUnavailableError(error)
                await self.wait_for_change(None if error is None else _FAILED_LOAD_WAIT_S)
                has_waited = True
        except BaseException:
            self._free.append(place)
            self._on_change(place)
            raise
        return place

    async def _acquire_extra(self, needs_of: str | None) -> Place:
        """Start and load an extra process outside the pool, for one job.

        It has no position in the pool, so it inherits the worker's value of `ECHOMQ_PROCESS`.
        """
        loaded = asyncio.Event()
        place = Place(None, self._start, self._end, lambda _: loaded.set())
        place.has_job = True
        place.begin_load(needs_of)
        try:
            await loaded.wait()
            if place.errors:
                raise JobProcessUnavailableError(place.errors[needs_of])
        except BaseException:
            place.close()
            raise
        return place

    # Methods that load processes in the background, before a job needs them

    def keep_warm(self, needs_of: Iterable[str | None]) -> None:
        """Make every place load these jobs' dependencies, now and whenever its process is replaced."""
        self._warm = tuple(dict.fromkeys(needs_of))
        for place in self._places:
            self._on_change(place)

    @property
    def is_warm(self) -> bool:
        """Whether every place has loaded the dependencies of the jobs given to `keep_warm`."""
        return all(place.is_ready(needs_of) for needs_of in self._warm for place in self._places)

    def has_loaded(self, needs_of: str | None) -> bool:
        """Whether any place has already loaded the dependencies of the job `needs_of`."""
        return any(place.has_loaded(needs_of) for place in self._places)

    def errors(self) -> dict[str | None, str]:
        """Return the errors of the jobs whose process or dependencies currently fail to load, by job name."""
        return {needs_of: error for place in self._ever_failed for needs_of, error in place.errors.items()}

    async def wait_for_change(self, limit_s: float | None) -> None:
        """Wait until a place has finished a load or a job, or for `limit_s` seconds."""
        self._changed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._changed.wait()

    def _on_change(self, place: Place) -> None:
        self._changed.set()
        if place.errors:
            self._ever_failed.add(place)
        if self._warm or place.errors:
            # Start the background load on the loop's next iteration, so that a job that is waiting for this place can
            # use it first.
            asyncio.get_running_loop().call_soon(self._load_if_idle, place)

    def _load_if_idle(self, place: Place) -> None:
        """If the place is idle, have its process build the dependencies of one more job.

        Jobs given to `keep_warm` come first, and then jobs whose earlier load failed.
        """
        if not (place.has_job or place.task or place.backoff or self._is_stopping):
            lacking = [
                needs_of for needs_of in self._warm if not place.has_loaded(needs_of) and needs_of not in place.errors
            ]
            if due := [*lacking, *place.errors]:
                place.begin_load(due[0])

    # Methods that start and end processes

    def _start(self, number: int | None) -> JobProcess:
        main = partial(self._main, number=number)
        process = JobProcess(main, self._address, self._folder, self._imports, last_folders=self._last_folders)
        self._all.add(process)
        return process

    def _end(self, process: JobProcess) -> None:
        if not process.is_usable:
            process.kill()  # killing the process also closes its links
            self._all.discard(process)
            return
        ending = asyncio.ensure_future(process.end(self._end_s))
        self._ending.add(ending)
        ending.add_done_callback(self._ending.discard)
        ending.add_done_callback(lambda _: self._all.discard(process))

    def begin_stop(self) -> None:
        """Stop background loading. From now on, processes are loaded only for jobs that are already claimed."""
        self._is_stopping = True

    def kill(self) -> None:
        """Kill every process, busy or not."""
        self._is_stopping = self._killed = True
        for process in tuple(self._all):
            process.kill("the worker is stopping at once")
        for place in self._places:
            place.close()

    async def kill_and_wait(self) -> None:
        """Kill every process, and wait briefly for the idle ones: a `Cleanup` returns its outcome after that exit."""
        exits = [process.exited for process in self._all if process.job is None]
        self.kill()
        if exits:
            await asyncio.wait(exits, timeout=CANCEL_S)

    async def close(self, hurry: asyncio.Event) -> None:
        """Shut down the idle processes, and kill them if `hurry` is set. Call this only when no job is running."""
        self.begin_stop()
        for place in self._free:
            place.close()
        hurried: asyncio.Future[Any] = plain_task(hurry.wait())
        try:
            while self._ending and not hurried.done():
                await asyncio.wait((*self._ending, hurried), return_when=asyncio.FIRST_COMPLETED)
        finally:
            hurried.cancel()
            self.kill()
