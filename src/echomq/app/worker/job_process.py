"""The main loop of a job process, which runs one job at a time. The worker's side is `processes/process_pool.py`.

A job that exits, crashes or runs out of memory harms only this process. The worker renews the job's lease, counts it
against its concurrency, times it and settles it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from echomq.app.app import App
from echomq.app.execution.dispatcher import Dispatcher
from echomq.app.execution.lifespan import Lifespan
from echomq.app.execution.unknown_jobs import UnknownJobs
from echomq.app.processes.app_loader import Address
from echomq.app.processes.process_link import LinkClosedError, ProcessLink, current_folder
from echomq.app.processes.process_pool import encode_outcome
from echomq.app.worker.main_thread import MainThread
from echomq.app.worker.own_process import STOP_SIGNALS, new_runner
from echomq.app.worker.recycling import rss_bytes
from echomq.app.worker.signals import default_signals_in_forks
from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import Claimed
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.handler_runner import Router, Runner
from echomq.runtime.error_text import one_line

_RESTORED_SIGNALS: Final = (*STOP_SIGNALS, signal.SIGCHLD, signal.SIGPIPE)
_TIMERS: Final = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)


def run_job_process(address: Address, link: ProcessLink) -> int:
    """The main function of a job process (a `ChildMain`)."""
    _raise_oom_score()
    for number in STOP_SIGNALS:
        # A signal sent to all our processes reaches the worker too, which decides what happens to the job.
        signal.signal(number, _ignore_signal)
    try:
        with default_signals_in_forks(owns_process=True):
            mq = address.load()
            # With a factory, the loop does not become the thread's default, which a plain function may want to run.
            runner = new_runner(asyncio.new_event_loop)
            main_thread = MainThread(runner.get_loop())
            main_thread.run(_JobLoop(mq, link, main_thread).serve())
        runner.close()
    except asyncio.CancelledError:
        link.send("broken", "its job has cancelled the tasks that run it")
        return 1
    except (Exception, SystemExit) as error:  # noqa: BLE001  (the user's modules may raise anything)
        why = str(error) if isinstance(error, EchoMQError) else f"{type(error).__name__}: {one_line(error)}"
        link.send("broken", why)
        return 2
    return 0


class _ProcessState:
    """What a job may change for the whole process, and the next job must not inherit."""

    def __init__(self) -> None:
        self._folder = current_folder()
        self._socket_timeout = socket.getdefaulttimeout()
        self._handlers = {number: signal.getsignal(number) for number in _RESTORED_SIGNALS}
        self._unset_timers = [timer for timer in _TIMERS if not any(signal.getitimer(timer))]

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
    def __init__(self, mq: App, link: ProcessLink, main_thread: MainThread) -> None:
        self._main_thread = main_thread
        self._mq = mq
        self._link = link
        self._queue = ""
        self._active: ActiveJob | None = None

    async def serve(self) -> None:
        """Run jobs until the worker says to stop."""
        loop, end = asyncio.get_running_loop(), asyncio.Event()
        lifespan = Lifespan()
        for job in self._mq.jobs.values():
            lifespan.require(job.arguments.needs.values())
        dispatcher = Dispatcher(
            self._mq.names, UnknownJobs(), lifespan, self._mq.middleware_stack.around, in_job_process=True
        )
        router = Router(lambda claimed: dispatcher.route(self._queue, claimed))
        await lifespan.start(self._mq.lifespan_hooks)
        # Find the embedded server before a job can change the folder.
        self._mq.backend.connections.server.source(quiet=True)
        self._main_thread.after_call = _ProcessState().restore
        runner = Runner(
            router,
            queue="job",
            threads=1,
            ended=self._ended,
            main_thread=self._main_thread.call,
        )
        try:
            self._link.send("ready")
            threading.Thread(target=self._listen, args=(loop, runner, end), name="echomq link", daemon=True).start()
            await end.wait()
        finally:
            await self._main_thread.take_loop_back()  # shut down in the thread that started up
            await lifespan.stop()
            runner.close()
            dispatcher.side_threads.close()
            await self._mq.aclose()

    def _listen(self, loop: asyncio.AbstractEventLoop, runner: Runner, end: asyncio.Event) -> None:
        while True:
            try:
                command, *rest = self._link.receive()
            except LinkClosedError:
                os._exit(1)  # the worker is gone, so nobody renews the job's lease
            match command:
                case "run":
                    loop.call_soon_threadsafe(partial(self._run, runner, *rest))
                case "cancel":
                    loop.call_soon_threadsafe(partial(self._cancel, runner, *rest))
                case _:
                    loop.call_soon_threadsafe(end.set)

    def _run(self, runner: Runner, queue: str, members: list[Any]) -> None:
        self._queue = queue
        self._active = ActiveJob(Claimed(*members))
        self._active.on_grant = partial(self._link.send, "more")
        runner.start(self._active)

    def _cancel(self, runner: Runner, reason: str) -> None:
        if self._active is not None:
            self._active.cancel(reason)
            runner.interrupt(self._active)

    def _ended(self, active: ActiveJob) -> None:
        assert active.outcome is not None
        # Flush now, in case this process is killed before its next job.
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):
                stream.flush()
        self._link.send("done", *encode_outcome(active.outcome), rss_bytes())


def _ignore_signal(*_: object) -> None:
    """Used instead of SIG_IGN, which a job's subprocesses would inherit."""


def _raise_oom_score() -> None:
    """Ask Linux to kill this process rather than the worker when memory runs out."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
