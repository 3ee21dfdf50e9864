"""Starts `echomq worker` anew in its own process, which is the only way to be rid of threads that never return.

The process keeps its id, parent and standard streams, so whatever watches or signals it notices nothing.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import Final, NoReturn

from echomq.app.processes.process_link import current_folder
from echomq.app.worker.hard_exit import end_process, flush_output

log: Final = logging.getLogger("echomq.worker")

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_RESTARTED: Final = "_ECHOMQ_RESTARTED"


class Restart:
    """Create it before the app is imported, which may change the environment and the working directory."""

    def __init__(self) -> None:
        if os.environ.pop(_RESTARTED, None):
            _exit_on_signals()
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
        self._command = [sys.executable, *sys.orig_argv[1:]]
        self._environment = {**os.environ, _RESTARTED: "1"}
        self._folder = current_folder()

    def __call__(self) -> NoReturn:
        """Run the same command again. Call it in any thread, when the worker has stopped and has no active jobs."""
        if threading.current_thread() is threading.main_thread():
            _exit_on_signals()
        signal.setitimer(signal.ITIMER_REAL, 0)  # a job's alarm would outlive its handler
        flush_output()
        # A signal waits until the new program can end with code 0.
        signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
        try:
            if self._folder is not None:
                os.chdir(self._folder)
            os.execve(sys.executable, self._command, self._environment)  # noqa: S606  (our own command line)
        except OSError as error:
            log.error("it cannot start itself anew, and ends: %s", error)
        end_process(1)


def call_after(seconds: float, function: Callable[[], None]) -> None:
    """Call a function in a thread, so that a blocked event loop cannot hold it up."""
    timer = threading.Timer(min(seconds, threading.TIMEOUT_MAX / 2), function)
    timer.daemon = True
    timer.start()


def _exit_on_signals() -> None:
    """No job is active, so a request to stop is met at once. A signal that `nohup` has turned off stays off."""

    def handler(*_: object) -> None:
        end_process()

    for number in _STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)
