"""Watches the exit of a process whose worker has ended. Python waits for every thread that is not a daemon."""

from __future__ import annotations

import atexit
import os
import threading

from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S
from echomq.worker.lifecycle import own_process
from echomq.worker.lifecycle.own_process import call_after, leftover_threads, log


def name_leftover_threads() -> None:
    """If threads delay the exit for more than a moment, log their names. Idle executors end within that time."""

    def warn() -> None:
        if names := leftover_threads():
            log.warning(
                "the worker has stopped, but process %d is waiting for these threads: %s. End them in a shutdown hook, "
                "or make them daemon threads",
                os.getpid(),
                names,
            )

    if leftover_threads():
        call_after(CLEANUP_TIMEOUT_S, warn)


def limit_exit(limit_s: float, code: int = 0) -> None:
    """Make sure that the process of a replaced or failed worker exits, because nothing else will kill it.

    Threads and `multiprocessing` children get `limit_s` seconds, and the `atexit` functions as much again. If a limit
    is reached, the process exits with `code`.
    """
    has_waited_for_threads = threading.Event()
    atexit.register(has_waited_for_threads.set)  # `atexit` runs the last registered function first

    def end_despite_threads() -> None:
        if has_waited_for_threads.is_set():
            own_process.terminate_children()
            return
        log.warning("process %d is exiting without waiting for these threads: %s", os.getpid(), leftover_threads())
        own_process.run_exit_functions()
        own_process.end_process(code)

    def end_despite_exit_functions() -> None:
        log.warning("process %d is exiting without waiting any longer for its atexit functions", os.getpid())
        own_process.end_process(code)

    # Start both timers now, because some versions of Python start no thread once the program is exiting.
    call_after(limit_s, end_despite_threads)
    call_after(2 * limit_s, end_despite_exit_functions)
