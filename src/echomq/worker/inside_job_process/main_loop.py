"""The main loop of a job process, which runs one job or one batch at a time.

The worker's side is `child_processes/process_handle.py`.

A job that exits, crashes or runs out of memory harms only this process. The worker renews the job's lease, counts it
against its concurrency, times it and settles it.

The main thread reads a job from the link, runs it and replies, so running a plain function wakes no other thread.
Cancel requests therefore arrive over a second link, which a dedicated thread reads.
"""

from __future__ import annotations

import asyncio
import decimal
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, cast
from weakref import WeakMethod

from echomq._system import system
from echomq.app.app import App
from echomq.app.app_loader import Address
from echomq.app.jobs.lane_pauses import lane_pauses
from echomq.app.jobs.retry_snooze_discard import Cancelled
from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import Claimed
from echomq.runtime import fork_guard
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import current
from echomq.runtime.consumer.handler_runner import InThread, Router, Runner
from echomq.runtime.error_text import failure_text, one_line, summary
from echomq.runtime.outcomes import RELEASED, Outcome, Retry
from echomq.worker.child_processes.pool_place import PROCESS_VARIABLE
from echomq.worker.child_processes.process_handle import Outcomes, encode_outcome
from echomq.worker.child_processes.process_link import LinkClosedError, ProcessLink, current_folder
from echomq.worker.execution.batches import BRIEF_WAIT_S
from echomq.worker.execution.dispatcher import Dispatcher
from echomq.worker.execution.host import Host
from echomq.worker.execution.lifespan import LOSS_TEXT, Lifespan
from echomq.worker.execution.side_threads import SideThreads
from echomq.worker.inside_job_process.interrupter import Interrupter
from echomq.worker.inside_job_process.main_thread import CallsInMainThread, MainThread
from echomq.worker.lifecycle.own_process import limit_wait_for_threads, log, new_runner, print_line_by_line
from echomq.worker.lifecycle.signals import default_signals_in_forks, ignore_stop_signals

_RESTORED_SIGNALS: Final = (*system.STOP_SIGNALS, *system.OTHER_SIGNALS)


def run_job_process(
    address: Address, cancels_fd: int, link: ProcessLink, *, worker: str | None = None, number: int | None = None
) -> int:
    """The main function of a job process (a `JobProcessMain`)."""
    if number is not None:
        os.environ[PROCESS_VARIABLE] = str(number)
    cancels = ProcessLink.inherited(cancels_fd)
    lane_pauses.on_pause = partial(link.send, "lane paused")
    system.raise_oom_score()
    # A signal sent to all our processes reaches the worker too, which decides what happens to the job.
    ignore_stop_signals()
    try:
        with default_signals_in_forks(owns_process=True):
            mq = address.load()
            print_line_by_line()
            # Pass a loop factory, so that the runner doesn't make its loop the thread's default loop. A job's plain
            # function may want to run the default loop itself.
            runner = new_runner(asyncio.new_event_loop)
            _JobLoop(mq, link, cancels, MainThread(runner.get_loop()), worker).serve()
        limit_wait_for_threads()
        runner.close()
    except asyncio.CancelledError:
        link.send("broken", "its job has cancelled the tasks that run it")
        return 1
    except (Exception, SystemExit) as error:  # noqa: BLE001  (the user's modules may raise anything)
        why = str(error) if isinstance(error, EchoMQError) else f"{type(error).__name__}: {one_line(error)}"
        link.send("broken", why)
        limit_wait_for_threads()
        return 2
    return 0


class _ProcessState:
    """Process-wide state that a job may change, and that the next job must not inherit."""

    def __init__(self) -> None:
        self._folder = current_folder()
        self._socket_timeout = socket.getdefaulttimeout()
        self._handlers = {number: signal.getsignal(number) for number in _RESTORED_SIGNALS}
        self._unset_timers = [timer for timer in system.TIMERS if not any(signal.getitimer(timer))]

    def restore(self) -> None:
        for timer in self._unset_timers:
            signal.setitimer(timer, 0)
        for number, handler in self._handlers.items():
            if handler is not None and signal.getsignal(number) != handler:
                signal.signal(number, handler)
        socket.setdefaulttimeout(self._socket_timeout)
        if self._folder is not None:
            with suppress(OSError):
                os.chdir(self._folder)


class _JobLoop:
    def __init__(
        self, mq: App, link: ProcessLink, cancels: ProcessLink, main_thread: MainThread, worker: str | None
    ) -> None:
        self._mq = mq
        self._link = link
        self._cancels = cancels
        self._main_thread = main_thread
        self._lifespan = Lifespan(on_lost=self._report_loss, has_codec=mq.codecs.first is not None)
        self._sending = threading.Lock()
        """Keeps the loop's thread from reporting a lost lifespan in the middle of a large outcome."""
        self._calls = CallsInMainThread(main_thread.loop)
        self._interrupter = Interrupter(lambda: self._latest[0])
        self._host = Host(
            worker=worker,
            lifespan=self._lifespan,
            is_job_process=True,
            side_threads=SideThreads(main_thread.loop),
            batch_threads=self._calls,
            interruptible=self._interrupter.around,
            expiry_ms=None,
        )
        self._dispatcher = Dispatcher(mq, self._host)
        self._latest: tuple[int, ActiveJob | None] = (0, None)
        """The sequence number of the latest run, and its job."""
        self._runner: Runner | None = None
        """Set while the job runs on the loop."""
        self._cancelled_run = 0
        """The sequence number of the run that the worker last asked to cancel.

        It is stored because a cancel request may arrive before the run starts, or after it has ended.
        """

    def serve(self) -> None:
        """Run jobs until the worker tells this process to stop."""
        main_thread = self._main_thread
        sentinel = main_thread.run(self._start())
        try:
            main_thread.run(self._lifespan.raise_if_lost())
            state = _ProcessState()
            listen = partial(_listen, self._cancels, WeakMethod(self._cancel))
            threading.Thread(target=listen, name="echomq link", daemon=True).start()
            main_thread.lend_loop()
            self._link.send("ready")
            while (message := _receive(self._link))[0] != "end":
                if message[0] == "provide":
                    answer = main_thread.run(self._provide(message[1]))
                    main_thread.run(self._lifespan.raise_if_lost())
                    state = _ProcessState()  # keep any process state that the dependencies have set up
                    self._link.send(*answer)
                else:
                    kind, queue, members = message
                    if kind == "run":
                        outcome = _run_context().run(self._run, queue, Claimed(*members), state)
                    else:
                        claims = [Claimed(*member) for member in members]
                        outcome = _run_context().run(self._run_batch, queue, claims, state)
                    if sentinel.cancelling():
                        raise asyncio.CancelledError
                    _flush_streams()
                    encoded = encode_outcome(outcome)
                    with self._sending:
                        self._link.send("done", *encoded, system.rss_bytes())
                main_thread.lend_loop()
        finally:
            main_thread.run(self._stop())
            _flush_streams()

    async def _start(self) -> asyncio.Task[object]:
        """Run the app's startup hooks, and return a sentinel task that waits forever.

        If the sentinel is ever cancelled, a job must have cancelled all tasks on the loop.
        """
        await self._lifespan.start(self._mq.lifespan_hooks)
        # Locate the embedded server now, before a job can change the working directory.
        self._mq.backend.connections.server.source(quiet=True)
        fork_guard.guard(self)
        return asyncio.create_task(asyncio.Event().wait())

    async def _provide(self, name: str) -> tuple[str, ...]:
        """Build a job's worker-scoped dependencies. Return the reply to the worker: `ready`, or `broken` and why."""
        job = self._mq.names.get(name)
        if job is not None and (error := await self._lifespan.provide(job)) is not None:
            log.error("a dependency of job %s raised an exception", name, exc_info=error)
            return "broken", f"a dependency of {name} raised {summary(error)}"
        return ("ready",)

    def _report_loss(self) -> None:
        """Ask the worker to replace this process. A job that is already on its way here is handed back."""
        with self._sending:
            self._link.send("lifespan lost", LOSS_TEXT)

    async def _stop(self) -> None:
        await self._lifespan.stop()
        self._host.side_threads.close()
        await self._mq.aclose()

    def _begin(self, claimed: Claimed) -> ActiveJob:
        active = ActiveJob(claimed)
        self._latest = self._latest[0] + 1, active
        return active

    def _is_cancelled(self) -> bool:
        return self._cancelled_run == self._latest[0]

    def _run(self, queue: str, claimed: Claimed, state: _ProcessState) -> Outcome:
        active = self._begin(claimed)
        active.on_grant = partial(self._link.send, "more")
        if self._is_cancelled():
            return RELEASED
        current.set(active)
        forks = fork_guard.forks
        work: object
        try:
            work = self._dispatcher.route(queue, claimed)
            if isinstance(work, InThread):
                work = work.run()
        except BaseException as error:  # noqa: BLE001  (a SystemExit in a job is the job's failure)
            work = Retry(failure_text(error))
        fork_guard.end_if_forked(forks)
        state.restore()
        if issubclass(type(work), Outcome):  # avoid isinstance(): reading `__class__` of a user's object may raise
            return cast("Outcome", work)
        return self._main_thread.run(self._run_on_loop(active, work))

    def _run_batch(self, queue: str, claims: list[Claimed], state: _ProcessState) -> Outcome:
        """Run the jobs of a batch on the event loop, which collects them into one call of the batch function.

        If the call raises, the batch is split in half and retried in this process.
        """
        active = self._begin(claims[0])  # one cancel token is enough, since only the whole batch is ever cancelled
        if self._is_cancelled():
            return RELEASED
        began, forks = time.monotonic(), fork_guard.forks

        def around(function: Callable[[], object]) -> object:
            nonlocal began
            # A batch that fails is split into several calls. Ask the worker to extend the timeout by the time used so
            # far, so that each call gets the full timeout.
            self._link.send("more", round((time.monotonic() - began) * 1_000))
            began, answers = time.monotonic(), function()
            fork_guard.end_if_forked(forks)
            state.restore()
            return answers

        async def run_job(claimed: Claimed) -> Outcome:
            work: Any = self._dispatcher.route(queue, claimed)
            while not isinstance(work, Outcome):  # an `InThread` means that the job is no longer a batch function
                work = await (self._calls.run(work.run) if isinstance(work, InThread) else work)
            return work

        async def run_all() -> Outcomes:
            self._host.batches.open({queue: len(claims)}, BRIEF_WAIT_S)
            current.set(active)
            try:
                return Outcomes(await asyncio.gather(*map(run_job, claims)))
            finally:
                self._host.batches.open({})

        return self._calls.serve(run_all(), around)

    async def _run_on_loop(self, active: ActiveJob, work: object) -> Outcome:
        ended = asyncio.Event()
        runner = self._runner = Runner(
            Router(lambda _: work), queue="job", threads=1, ended=lambda _: ended.set(), abandons=False
        )
        try:
            runner.start(active)
            if self._is_cancelled():
                runner.interrupt(active)
            await ended.wait()
        finally:
            self._runner = None
            runner.close()
        assert active.outcome is not None
        return active.outcome

    def _cancel(self, reason: str, requested: int, is_timeout: bool = False) -> None:
        """Cancel or time out the run with the sequence number `requested`."""
        if is_timeout:
            self._interrupter.request(requested, TimeoutError(reason))
            return
        self._cancelled_run = requested
        number, active = self._latest
        if active is not None and number == requested:
            active.cancel(reason)
            self._interrupter.request(number, Cancelled(reason))
            if (runner := self._runner) is not None:
                self._main_thread.loop.call_soon_threadsafe(runner.interrupt, active)
            else:
                with suppress(RuntimeError):  # the loop is closed
                    self._main_thread.loop.call_soon_threadsafe(active.interrupt_awaited)


def _listen(cancels: ProcessLink, reference: WeakMethod[Callable[..., None]]) -> None:
    """Pass each cancel request to a method, and end the process if the worker is gone.

    The reference is weak, because Python doesn't flush the open files of an app that a live thread refers to.
    """
    while True:
        request = _receive(cancels)
        if (cancel := reference()) is not None:
            cancel(*request)
        del cancel


def _run_context() -> Context:
    """Return a new context for a run, with the context variables that the app has set at import.

    Programs change the context of `decimal` in place, so the run gets a copy of that value.
    """
    context = copy_context()
    for variable, value in context.items():
        if type(value) is decimal.Context:
            context.run(variable.set, value.copy())
    return context


def _receive(link: ProcessLink) -> list[Any]:
    try:
        return link.receive()
    except LinkClosedError:
        os._exit(1)  # the worker is gone, so nobody renews the job's lease


def _flush_streams() -> None:
    """Flush stdout and stderr after a job, in case this process is killed before the next job."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
