"""The supervisor keeps a number of worker processes running, and replaces any that exit.

There is no leader: each worker claims, retries, runs schedules and recovers jobs by itself. The supervisor only starts
workers, waits for them and forwards stop requests. A worker that keeps dying is restarted with a growing delay. Each
restart is logged, and the supervisor gives up only in a burst in which no worker has served.
"""

from __future__ import annotations

import logging
import os
import signal
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from subprocess import SubprocessError
from typing import Any, Final, Unpack

from echomq._system import system
from echomq.app.app import App
from echomq.app.app_loader import Address, address_of, last_folders
from echomq.app.did_you_mean import check_keywords
from echomq.app.time_arguments import Seconds, nonnegative_ms
from echomq.helpers.text import counted
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.backoff import Exponential, delay_ms
from echomq.protocol.validation import flag, integer
from echomq.worker.child_processes.pool_place import PROCESS_VARIABLE
from echomq.worker.child_processes.process_link import (
    ChildProcess,
    LinkClosedError,
    ProcessLink,
    current_folder,
    exit_text,
    is_preloaded,
    start,
)
from echomq.worker.child_processes.release import Release, follow_links, keep_release
from echomq.worker.concurrency.concurrency_option import CONCURRENCY, slot_range
from echomq.worker.concurrency.cpus import usable_cpus
from echomq.worker.lifecycle.exit_watch import limit_exit
from echomq.worker.lifecycle.main_guard import line_imported_by_child, missing_guard, unguarded_line
from echomq.worker.lifecycle.old_jobs import OldJobs
from echomq.worker.lifecycle.own_process import MARGIN_S, leave_pid_1, leftover_threads
from echomq.worker.lifecycle.reload import watch
from echomq.worker.lifecycle.signals import ignore_stop_signals, supervisor_signals
from echomq.worker.logs.own_loggers import protect_loggers
from echomq.worker.worker import GRACE, Worker, WorkerOptionsDict

log: Final = logging.getLogger("echomq.supervisor")

MAX_PROCESSES: Final = 1_000
_RESTART_BACKOFF: Final = Exponential(base=500, cap=30_000)
_BURST_CRASHES: Final = 5
"""A burst ends at this many crashes before any worker has served."""
_STEADY_S: Final = 60.0
"""A worker that lives this long resets the restart backoff."""
_OVERDUE_S: Final = 5.0
"""The time between telling an overdue worker to end at once and killing it.

A worker is overdue when it has outlasted its grace period plus `MARGIN_S`.
"""
_SLOW_START_S: Final = 20.0
"""How long a worker may take to start before a warning is logged. The warning repeats each time the wait doubles."""
_LAST_MESSAGE_S: Final = 1.0
_RELOAD_S: Final = 2.0
"""The grace period for running jobs when the code has changed."""
_MAX_GRACE_S: Final = threading.TIMEOUT_MAX / 2
"""Used instead of `math.inf`, which is not a valid timeout for a thread."""
_MAX_RETIRING: Final = 10
"""How many replaced processes of one worker may still be finishing their jobs at the same time."""
_OPTION_NAMES: Final = ("processes", "reload", *WorkerOptionsDict.__annotations__)


class Supervisor:
    """Runs several worker processes, and replaces any that exit. Call `run()` under `if __name__ == "__main__":`.

    Args:
        app: An `EchoMQ` that is a module-level variable, its name as in `"tasks:mq"`, or an `Address`.
        processes: How many worker processes to run. Default: one per usable CPU.
        reload: For development: restart the workers, with two seconds of grace, when a Python file under the current
            directory changes. It needs `pip install watchfiles`.
        **options: The options of `Worker`, for each process.

    Raises:
        InvalidInputError: An option is invalid, or other processes cannot find the app.
    """

    def __init__(
        self,
        app: App | Address | str,
        *,
        processes: int | None = None,
        reload: bool = False,
        **options: Unpack[WorkerOptionsDict],
    ) -> None:
        check_keywords("Supervisor", options, _OPTION_NAMES)
        self._address = _address(app)
        if isinstance(app, App):
            Worker(app, **options)  # validate the options before starting any process
        self._reload = flag("reload", reload)
        if reload and options.get("burst"):
            raise InvalidInputError(
                "burst and reload cannot be combined, because a burst exits when no jobs are left and reload keeps "
                "running: remove one of them"
            )
        count = usable_cpus() if processes is None else processes
        self._places = [
            _SupervisedWorker(n) for n in range(1, integer("processes", count, least=1, most=MAX_PROCESSES) + 1)
        ]
        self._retiring: list[_SupervisedWorker] = []
        """The workers that have already been replaced, and are still finishing their jobs."""
        self._options = options
        self._grace_s = min(nonnegative_ms("grace", options.get("grace", GRACE)) / 1_000, _MAX_GRACE_S)
        self._events: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._stopping = False
        self._served = False
        self._early_crashes = 0
        self._startup_error: EchoMQError | None = None
        self._to_replace: deque[_SupervisedWorker] = deque()
        self._killed: set[_Child] = set()
        self._release = Release()

    def run(self) -> None:
        """Supervise until SIGTERM or SIGINT, or until every worker has finished its burst.

        The first signal gives running jobs their grace period, and a second hands them back at once. Without a
        terminal, SIGHUP replaces the workers one by one, from the release that a symbolic link then leads to. Outside
        the main thread no signals are handled; use `stop`.

        If the first worker cannot start, its message is raised as `InvalidInputError` or `EchoMQError`. With `burst`,
        `EchoMQError` is raised at the fifth crash before any worker has served. If a worker had to be killed, it is
        raised at the end.
        """
        if where := line_imported_by_child() or unguarded_line(self._address):
            raise missing_guard(where)
        protect_loggers()
        keep_release()
        self._folder = current_folder()  # a later deploy may delete it
        leave_pid_1()
        system.use_utf8()  # the workers use UTF-8 too, and write to the same streams
        watcher = watch(Path.cwd(), self._queue_reload) if self._reload else None
        try:
            with supervisor_signals(stop=self.stop, replace=lambda: self._events.put(self._replace_all)):
                self._launch(self._places[0])
                while any(place.child is not None or not place.done for place in self._all_places()):
                    self._handle_next_event()
        finally:
            if watcher is not None:
                watcher()
            for place in self._all_places():
                if place.child is not None:
                    place.child.process.kill()
        if self._startup_error is not None:
            raise self._startup_error
        if self._killed:
            killed = counted(len(self._killed), "worker was", "workers were")
            raise EchoMQError(f"{killed} killed for not exiting within the grace period")

    def stop(self) -> None:
        """Stop the workers gracefully, or at once on a second call. Safe in any thread and in signal handlers."""
        self._events.put(self._stop)

    def pids(self) -> list[int]:
        """Return the process ids of the current workers."""
        return [child.process.pid for place in self._all_places() if (child := place.child) is not None]

    def _all_places(self) -> list[_SupervisedWorker]:
        return self._places + self._retiring

    # Methods that handle events from the workers

    def _handle_next_event(self) -> None:
        """Handle the timers that are due, or else wait for one event."""
        now = time.monotonic()
        due = [place for place in self._all_places() if place.due_at is not None and place.due_at <= now]
        for place in due:
            place.due_at = None
            self._on_due(place)
        if due:
            return
        waits = [place.due_at - now for place in self._all_places() if place.due_at is not None]
        with suppress(Empty):
            self._events.get(timeout=min([*waits, system.SIGNAL_POLL_S]))()

    def _on_due(self, place: _SupervisedWorker) -> None:
        child = place.child
        if child is None:
            self._launch(place)
        elif child.stopping:
            self._force_end(place, child)
        elif not child.served:
            self._warn_of_slow_start(place, child)

    def _warn_of_slow_start(self, place: _SupervisedWorker, child: _Child) -> None:
        """Warn that a worker is slow to start. It is not killed, because a model may take minutes to load."""
        took_s = time.monotonic() - child.began
        place.due_at = child.began + 2 * took_s
        log.warning(
            "worker %d (process %d) is still starting after %.0f s: it is waiting for an import, a startup hook, a "
            "dependency or the server. If it is stuck, kill that process, and the supervisor will replace it",
            place.number,
            child.process.pid,
            took_s,
        )

    def _force_end(self, place: _SupervisedWorker, child: _Child) -> None:
        self._killed.add(child)
        if child.stopping_at_once:
            log.error("worker %d (process %d) did not exit in time; killing it", place.number, child.process.pid)
            child.process.kill()
        else:
            # Ask before killing, so that the worker can hand back its jobs and log what it was waiting for.
            log.error(
                "worker %d (process %d) did not exit in time; telling it to stop at once",
                place.number,
                child.process.pid,
            )
            self._send_stop_now(place, _OVERDUE_S)

    def _launch(self, place: _SupervisedWorker) -> None:
        label = f"echomq worker {self._address.target} {place.number}/{len(self._places)}"
        main = partial(run_supervised, self._address, self._options, self._old_jobs(place.number))
        main = partial(main, number=place.number - 1, is_first=not self._served)
        try:
            folder, last = self._folder, last_folders(self._address, self._folder)
            process, end = start(
                main, label, signal.SIGTERM, folder, imports=(__name__,), last_folders=last, release=self._release
            )
        except OSError as error:
            self._restart_later(place, f"could not be started: {error}")
            return
        child = place.child = _Child(process, ProcessLink(end))
        reader = threading.Thread(target=self._read_messages, args=(place, child), name="echomq link", daemon=True)
        waiter = threading.Thread(
            target=self._wait_for_exit, args=(place, child, reader), name="echomq child", daemon=True
        )
        try:
            reader.start()
            waiter.start()
        except RuntimeError as error:  # the system had room for the process, but not for these threads
            process.kill()
            process.wait()
            child.link.close()
            place.child = None
            self._restart_later(place, f"could not be started: {error}")
            return
        place.due_at = child.began + _SLOW_START_S
        log.info("worker %d is process %d", place.number, process.pid)

    def _read_messages(self, place: _SupervisedWorker, child: _Child) -> None:
        with suppress(LinkClosedError):
            while True:
                message = child.link.receive()
                self._events.put(partial(self._on_message, place, child, *message))

    def _wait_for_exit(self, place: _SupervisedWorker, child: _Child, reader: threading.Thread) -> None:
        code = child.process.wait()
        reader.join(_LAST_MESSAGE_S)
        self._events.put(partial(self._on_exit, place, child, code))

    def _on_message(self, place: _SupervisedWorker, child: _Child, kind: str, *more: Any) -> None:
        match kind:
            case "serving":
                child.served = True
                if not self._served:
                    self._served = True
                    for other in self._places[1:]:
                        if not self._stopping:
                            self._launch(other)
                self._replace_next()
            case "worn":
                child.recycled_after, child.unfinished = more
                self._send_old_jobs(place.number)
                self._start_successors()
            case _:
                child.refusal = more

    def _old_jobs(self, number: int) -> dict[str, int]:
        """Return how many jobs of each queue the replaced workers with this number still run."""
        old = (place.child for place in self._retiring if place.number == number and place.child is not None)
        return dict(sum((Counter(child.unfinished) for child in old), Counter[str]()))

    def _send_old_jobs(self, number: int) -> None:
        if (successor := self._places[number - 1].child) is not None:
            successor.link.send("old jobs", self._old_jobs(number))

    def _start_successors(self) -> None:
        """Start replacements for the workers that have reached a recycling limit and are finishing their jobs."""
        # Limit how many replaced processes may exist at once. Each stays alive until its last job ends, so with long
        # jobs they would otherwise pile up.
        max_retiring = min(slot_range(self._options.get("concurrency", CONCURRENCY))[0], _MAX_RETIRING)
        for index, place in enumerate(self._places):
            child = place.child
            retiring = sum(other.number == place.number for other in self._retiring)
            if child is not None and child.recycled_after and not child.stopping and retiring < max_retiring:
                self._retiring.append(place)
                self._places[index] = _SupervisedWorker(place.number)
                self._launch(self._places[index])

    def _on_retired(self, place: _SupervisedWorker) -> None:
        self._retiring.remove(place)
        if self._stopping:
            return
        self._send_old_jobs(place.number)
        # In burst mode, the successor may have found the queues empty before the retired worker's last jobs enqueued
        # more jobs. So make sure that a worker checks the queues again.
        successor = self._places[place.number - 1]
        if successor.done:
            successor.done = False
            self._launch(successor)
        elif successor.child is not None:
            successor.child.may_miss_jobs = successor.child.served
        self._start_successors()

    def _on_exit(self, place: _SupervisedWorker, child: _Child, code: int) -> None:
        child.link.close()
        place.child = place.due_at = None
        lived_s = time.monotonic() - child.began
        how = f"ended with {exit_text(code)} after {lived_s:.1f} s"
        if place in self._retiring:
            log.info("worker %d (process %d) %s, and has already been replaced", place.number, child.process.pid, how)
            self._on_retired(place)
        elif self._stopping:
            log.info("worker %d (process %d) %s", place.number, child.process.pid, how)
            place.done = True
        elif child.recycled_after == 0:
            self._restart_later(place, "exceeded its memory limit before its first job")
        elif child.stopping or child.recycled_after:
            log.info("worker %d (process %d) %s; replacing it", place.number, child.process.pid, how)
            self._launch(place)
        elif child.refusal is not None and not child.served:
            self._on_startup_failure(place, *child.refusal)
        elif code == 0 and self._options.get("burst"):
            if child.may_miss_jobs:
                self._launch(place)
            else:
                place.done = True
        else:
            if lived_s >= _STEADY_S:
                place.failures = 0
            self._on_crash(place, how)

    def _on_crash(self, place: _SupervisedWorker, how: str) -> None:
        if self._options.get("burst") and not self._served:
            self._early_crashes += 1
            if self._early_crashes == _BURST_CRASHES:
                why = f"the first worker crashed {_BURST_CRASHES} times while starting, so the burst ran no job"
                self._on_startup_failure(place, f"{why}: its last process {how}", 1)
                return
        self._restart_later(place, how)

    def _on_startup_failure(self, place: _SupervisedWorker, text: str, code: int) -> None:
        if self._reload:
            log.error("%s; waiting for a source file to change", text)
        elif self._served:
            self._restart_later(place, f"failed to start: {text}")
        else:
            self._startup_error = InvalidInputError(text) if code == 2 else EchoMQError(text)
            self._stopping = True
            for other in self._places:
                other.done = True

    def _restart_later(self, place: _SupervisedWorker, why: str) -> None:
        place.failures += 1
        wait_ms = delay_ms(_RESTART_BACKOFF, place.failures)
        times = f", {place.failures} times in a row" if place.failures > 1 else ""
        log.error("worker %d %s%s; starting a replacement in %d ms", place.number, why, times, wait_ms)
        place.due_at = time.monotonic() + wait_ms / 1_000

    # Methods that handle requests to stop, reload or replace the workers

    def _stop(self) -> None:
        if self._stopping:
            log.warning("received a second stop request: the workers will hand back their active jobs")
        else:
            log.info(
                "received a stop request: the workers will claim no more jobs, and have %g s to finish their active "
                "ones",
                self._grace_s,
            )
        at_once, self._stopping = self._stopping, True
        for place in self._all_places():
            if place.child is None:
                place.done, place.due_at = True, None
            elif at_once:
                self._send_stop_now(place, MARGIN_S)
            else:
                self._send_stop(place, self._grace_s)

    def _send_stop(self, place: _SupervisedWorker, grace_s: float) -> None:
        if (child := place.child) is not None:
            child.stopping = True
            place.due_at = time.monotonic() + grace_s + MARGIN_S
            child.link.send("stop", grace_s)

    def _send_stop_now(self, place: _SupervisedWorker, within_s: float) -> None:
        if (child := place.child) is not None:
            child.stopping = child.stopping_at_once = True
            place.due_at = time.monotonic() + within_s
            child.link.send("now")

    def _queue_reload(self, names: list[str]) -> None:
        self._events.put(partial(self._on_files_changed, names))

    def _on_files_changed(self, names: list[str]) -> None:
        if self._stopping:
            return
        log.info("%s changed; restarting the workers", ", ".join(names))
        for place in self._all_places() if self._served else self._places[:1]:
            place.failures = 0
            if place.child is None:
                place.due_at = time.monotonic()
            elif not place.child.stopping:
                self._send_stop(place, min(_RELOAD_S, self._grace_s))

    def _replace_all(self) -> None:
        if self._stopping:
            return
        try:
            self._release = Release() if is_preloaded() else follow_links(self._folder)
        except (OSError, SubprocessError) as error:
            log.error("received SIGHUP, but the new release cannot start, so the workers stay: %s", error)
            return
        where = self._folder and self._release.locate(self._folder)
        log.info("received SIGHUP: replacing the workers one at a time, in %s", where)
        self._to_replace = deque(place for place in self._places if place.child is not None)
        self._replace_next()

    def _replace_next(self) -> None:
        """Replace the next worker, once all workers are serving."""
        if all(place.child is not None and place.child.served and not place.child.stopping for place in self._places):
            while self._to_replace and not self._stopping:
                place = self._to_replace.popleft()
                # Skip a worker that has reached a recycling limit and was replaced in the meantime.
                if place in self._places:
                    self._send_stop(place, self._grace_s)
                    return


class _Child:
    def __init__(self, process: ChildProcess, link: ProcessLink) -> None:
        self.process = process
        self.link = link
        self.began = time.monotonic()
        self.served = self.stopping = self.stopping_at_once = False
        self.recycled_after: int | None = None
        """How many jobs the worker had claimed when it reached a recycling limit."""
        self.unfinished: dict[str, int] = {}
        """How many jobs of each queue it still runs, once it has reached that limit."""
        self.may_miss_jobs = False
        """Whether this worker was already serving when the worker that it replaces exited.

        If so, the end of this worker's burst does not prove that the queues are empty.
        """
        self.refusal: tuple[Any, ...] | None = None


class _SupervisedWorker:
    """The state of one numbered worker, kept across restarts of its process.

    `due_at` is the monotonic time of the next timed action: starting, checking, force-stopping or killing the process.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.child: _Child | None = None
        self.failures = 0
        self.due_at: float | None = None
        self.done = False


def _address(app: App | Address | str) -> Address:
    if isinstance(app, Address):
        return app
    if isinstance(app, str):
        return Address(app)
    if not isinstance(app, App):
        raise InvalidInputError(
            f"Supervisor's app must be an EchoMQ, a 'MODULE:OBJECT' string or an Address, not {app!r:.200}"
        )
    if (address := address_of(app)) is not None:
        return address
    raise InvalidInputError(
        "a supervisor's workers must be able to import the app: assign this EchoMQ to a global variable of a module"
    )


def run_supervised(
    address: Address,
    options: Mapping[str, Any],
    old_jobs: dict[str, int],
    link: ProcessLink,
    *,
    number: int,
    is_first: bool,
) -> int:
    """The main function of a supervised worker (a `ChildMain`)."""
    os.environ[PROCESS_VARIABLE] = str(number)
    listener = _SupervisorListener(link, options.get("grace", GRACE), OldJobs(old_jobs))
    listener.start()
    try:
        worker = Worker(address.load(), address=address, **options)
        worker.supervised = True
        worker.internal_set_number(number, is_first=is_first)
        worker.tell, worker.internal_old_jobs = link.send, listener.old_jobs
        listener.worker = worker
        worker.run()
    except EchoMQError as error:
        code = 2 if isinstance(error, InvalidInputError) else 1
        link.send("refused", str(error), code)
        limit_exit(listener.grace_s + MARGIN_S, code)
        return code
    ignore_stop_signals()  # so that a signal can't interrupt the `atexit` functions
    listener.forget_worker()
    return 0


class _SupervisorListener(threading.Thread):
    """Receives the supervisor's stop requests and its counts of old jobs. Starts before the app is imported."""

    def __init__(self, link: ProcessLink, grace: Seconds, old_jobs: OldJobs) -> None:
        super().__init__(name="echomq supervisor", daemon=True)
        self._link = link
        self.old_jobs = old_jobs
        self.grace_s = min(nonnegative_ms("grace", grace) / 1_000, _MAX_GRACE_S)
        self.worker: Worker | None = None
        self._has_served = False

    def forget_worker(self) -> None:
        """Drop the worker that has ended. Python doesn't flush the open files of an app that this thread refers to."""
        self._has_served = True
        self.worker, self.old_jobs = None, OldJobs({})

    def run(self) -> None:
        while True:
            try:
                kind, *more = self._link.receive()
            except LinkClosedError:
                break
            if kind == "old jobs":
                self.old_jobs.update(*more)
            else:
                self._stop_worker(*more, at_once=kind == "now")
        self._stop_worker(at_once=False)
        threading.Event().wait(self.grace_s + MARGIN_S)
        self._stop_worker(at_once=True)
        threading.Event().wait(_OVERDUE_S)
        os._exit(1)

    def _stop_worker(self, grace_s: float | None = None, *, at_once: bool) -> None:
        if (worker := self.worker) is not None:
            if grace_s is not None:
                worker.internal_limit_grace(grace_s)
            if worker.stop_soon(at_once=at_once):
                return
        if not (self._has_served or (worker is not None and worker.consumers)):
            os._exit(0)  # no job is active yet
        if at_once:
            log.warning(
                "process %d was told to stop at once, and is exiting without waiting for %s",
                os.getpid(),
                f"these threads: {names}" if (names := leftover_threads()) else "its atexit functions",
            )
            os._exit(0)
