"""Helpers for a worker's process: whether the worker owns it, running its event loop, and exiting."""

from __future__ import annotations

import asyncio
import atexit
import io
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from traceback import walk_tb
from typing import Any, Final, NoReturn, cast

from echomq._system import system
from echomq.helpers.loaded_modules import loaded
from echomq.helpers.once import Once
from echomq.identity.errors import InvalidInputError
from echomq.runtime import fork_guard
from echomq.wire.gevent_patches import connections_need_their_thread, threads_are_greenlets
from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S

log: Final = logging.getLogger("echomq.worker")

MARGIN_S: Final = 10.0
"""How much longer than the grace period to wait for a stopping process to exit."""

_EVENTLET_PATCHES: Final = ("os", "select", "socket", "thread", "time")

_dropped_output: Final = Once()


# Helpers for a worker that runs inside another program


def check_can_run_loop() -> None:
    """Raise if a worker cannot run its own event loop here."""
    if threads_are_greenlets():
        raise InvalidInputError(
            "a worker needs real threads, and gevent has patched them: call monkey.patch_all() in your web server's "
            "entry point, not in a module that the jobs import, and run `echomq worker` as a separate process"
        )
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RuntimeError(
        "run() cannot be used while an event loop is running, as in a notebook: write `await Worker(mq, "
        "burst=True).serve()` to run the waiting jobs, `await Worker(mq).serve()` to serve until stopped, or `task = "
        "asyncio.create_task(Worker(mq).serve())` to serve in the background"
    )


def warn_if_monkey_patched() -> None:
    """Warn of eventlet's patches, and of gevent's partial ones. They are not refused, because coroutines still run."""
    eventlet = loaded("eventlet.patcher", "is_monkey_patched")
    has_eventlet = eventlet is not None and any(map(eventlet.is_monkey_patched, _EVENTLET_PATCHES))
    if has_eventlet or connections_need_their_thread():
        log.warning(
            "%s has monkey-patched this process, so plain jobs can hang forever: patch only in your web server's entry "
            "point, not in a module that the jobs import",
            "eventlet" if has_eventlet else "gevent (which `import grequests` also uses)",
        )


def is_main_program() -> bool:
    """Return whether this is the main thread of a non-interactive program."""
    return threading.current_thread() is threading.main_thread() and not (hasattr(sys, "ps1") or sys.flags.interactive)


@contextmanager
def keeping_signal_handlers() -> Generator[None]:
    """Restore the program's own stop signal handlers when the block ends."""
    before = {number: signal.getsignal(number) for number in system.STOP_SIGNALS}
    try:
        yield
    finally:
        if threading.current_thread() is threading.main_thread():
            for number, handler in before.items():
                if handler is not None:
                    signal.signal(number, handler)


# Helpers for a worker that is the first process (PID 1) of a container


def leave_pid_1(*, app_loaded: bool = True) -> None:
    """As PID 1, fork and return in the child, unless the app has already started threads or processes.

    Orphaned processes become children of PID 1 and stay zombies until it waits for them. The worker cannot do that
    itself: waiting for any child would take exit codes away from its jobs. So the parent only reaps children and
    forwards signals.
    """
    if os.getpid() != 1 or (app_loaded and not _is_safe_to_fork()):
        return
    awaited = (*system.STOP_SIGNALS, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGCHLD)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, (*awaited, signal.SIGTTOU))
    try:
        if worker := os.fork():
            _reap_until_exit(worker, awaited)
        # In a shared process group, Ctrl-C would reach the worker twice and skip its grace period.
        group = os.getpgrp()
        os.setpgid(0, 0)
        with suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
            if os.tcgetpgrp(terminal.fileno()) == group:
                os.tcsetpgrp(terminal.fileno(), os.getpid())
                signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # there is no shell to resume it after Ctrl-Z
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _is_safe_to_fork() -> bool:
    """Return whether this process has no other threads and no children. A fork would lose both."""
    try:
        threads = len(list(Path("/proc/self/task").iterdir()))
    except OSError:
        return False
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return threads == 1
    return False


def _reap_until_exit(worker: int, awaited: tuple[signal.Signals, ...]) -> NoReturn:
    """Reap children and forward the `awaited` signals (except SIGCHLD) to `worker`, then exit with its code."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it were ignored, there would be no exit codes
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == worker:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)
        if not pid and (number := signal.sigwait(awaited)) != signal.SIGCHLD:
            os.kill(worker, number)


# Helpers that run the worker's event loop


def new_runner(fallback: Callable[[], asyncio.AbstractEventLoop] | None = None) -> asyncio.Runner:
    """Return a runner that uses uvloop if it is installed, or else the loop factory `fallback`."""
    return asyncio.Runner(loop_factory=_loop_factory() or fallback)


def run_to_completion(runner: asyncio.Runner, work: Coroutine[Any, Any, None], started: Callable[[], bool]) -> None:
    """Run `work` on the runner's loop until it is done, even if a job's task exits (see `run_until`)."""
    loop = runner.get_loop()
    asyncio.set_event_loop(loop)
    task = loop.create_task(work)
    try:
        run_until(loop, task, started)
    finally:
        if not task.done():
            task.cancel()
            with suppress(asyncio.CancelledError):
                loop.run_until_complete(task)


def run_until(
    loop: asyncio.AbstractEventLoop, end: asyncio.Future[None], started: Callable[[], bool] = lambda: True
) -> None:
    """Run `loop` until `end` is done, even if a job's task exits or a job's signal handler raises.

    asyncio stops the whole loop in these cases, but `SystemExit` and `KeyboardInterrupt` should fail only the job that
    awaits the task. Until `started()` is true, they end the process as usual.
    """
    forks = fork_guard.forks
    while True:
        try:
            loop.run_until_complete(end)
        except (SystemExit, KeyboardInterrupt) as error:
            fork_guard.end_if_forked(forks)
            if end.done() or not started():
                raise
            log.error(
                "an asyncio task that a job started raised %s; the worker will keep running", type(error).__name__
            )
        except Exception as error:
            if end.done() or not started() or not _is_from_signal_handler(error):
                raise
            log.exception(
                "a job's signal handler raised an exception outside that job; the worker will keep running (use "
                "process=True for jobs that set alarms)"
            )
        else:
            return


def _is_from_signal_handler(error: Exception) -> bool:
    """Whether the traceback includes code from outside EchoMQ and the event loop.

    The loop catches the errors of its callbacks, so such code can only be a signal handler.
    """
    packages = {frame.f_globals.get("__name__", "").partition(".")[0] for frame, _ in walk_tb(error.__traceback__)}
    return not packages <= {"echomq", "asyncio", "selectors", "uvloop"}


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    if find_spec("uvloop") is None:
        return None
    import uvloop

    return uvloop.new_event_loop


# Helpers that end the process


def close_without_waiting(loop: asyncio.AbstractEventLoop) -> None:
    """Close a loop whose tasks or threads may never end."""
    tasks = asyncio.all_tasks(loop)
    for task in tasks:
        task.cancel()
    if tasks:
        loop.run_until_complete(asyncio.wait(tasks, timeout=CLEANUP_TIMEOUT_S))
    loop.run_until_complete(asyncio.wait([loop.create_task(loop.shutdown_asyncgens())], timeout=CLEANUP_TIMEOUT_S))
    loop.close()


def run_exit_functions() -> None:
    """Run the `atexit` functions as Python does at its exit, but without waiting for threads first."""
    _do_not_wait_for_children()
    atexit._run_exitfuncs()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  (it has no public twin)


def leftover_threads() -> str:
    """Return the names of the threads that Python waits for before it exits, or "" if there are none."""
    main = threading.main_thread()
    return ", ".join(thread.name for thread in threading.enumerate() if not thread.daemon and thread is not main)


def limit_wait_for_threads() -> None:
    """Limit how long threads that jobs left running can delay the `atexit` functions when the process exits."""

    def exit_despite_threads() -> None:
        if names := leftover_threads():
            log.warning("process %d is exiting without waiting for these threads: %s", os.getpid(), names)
            run_exit_functions()
            end_process()

    timer = call_after(CLEANUP_TIMEOUT_S, exit_despite_threads)

    @atexit.register  # `atexit` runs the last registered function first
    def stop_timer() -> None:  # pyright: ignore[reportUnusedFunction]
        timer.cancel()
        with suppress(RuntimeError):  # raised if a thread tries to join itself
            timer.join()

    _do_not_wait_for_children()


def _do_not_wait_for_children() -> None:
    """Arrange to terminate non-daemon `multiprocessing` children at exit.

    Otherwise the `atexit` function of `multiprocessing` would wait for them, with no job left to stop them.
    """
    if (util := loaded("multiprocessing.util", "Finalize")) is not None:
        # Runs just before multiprocessing waits for its children, and so after the app's `atexit` functions.
        util.Finalize(None, terminate_children, exitpriority=0)


def terminate_children() -> None:
    """Terminate the non-daemon `multiprocessing` children."""
    multiprocessing = loaded("multiprocessing", "active_children")
    for child in () if multiprocessing is None else multiprocessing.active_children():
        if not child.daemon:
            log.warning("terminating process %d (%s), because its parent is exiting", child.pid, child.name)
            child.terminate()


def end_process(code: int = 0, last: Callable[[], None] | None = None) -> NoReturn:
    """Flush the output, call `last`, and exit with `code` at once, without waiting for threads.

    The process exits even if the streams are closed, broken, full or locked.
    """
    try:
        flush_output()
        if last is not None:
            call_briefly(last)
    finally:
        os._exit(code)


def print_line_by_line() -> None:
    """Make standard output line-buffered. For a pipe or a file, Python would hold back several kilobytes.

    Lines that cannot be written are dropped. Otherwise a broken pipe or a full disk would fail every job that prints.
    """
    for stream in (sys.stdout, sys.__stdout__):  # the app may have put a wrapper around the original stream
        if isinstance(stream, io.TextIOWrapper) and not stream.line_buffering:
            with suppress(OSError, ValueError, AttributeError):  # the stream is closed, or has no buffered file
                file = cast("Any", stream).buffer.raw
                file.write = partial(_write_or_drop, file.write)
                stream.reconfigure(line_buffering=True)


def _write_or_drop(write: Callable[[bytes], int | None], data: bytes) -> int | None:
    try:
        return write(data)
    except OSError as error:
        if error.errno is None:  # not the system's error, but for example the job's timeout
            raise
        if _dropped_output.is_first():
            _warn_from_a_write(f"could not write to standard output, so what jobs print is being dropped: {error}")
        return len(data)


def _warn_from_a_write(message: str) -> None:
    """Log a warning from another thread, because this thread holds the lock of stdout, which a log handler may need."""
    if sys.is_finalizing():  # logging has shut down, and no thread can start
        with suppress(OSError):
            os.write(2, f"echomq: {message}\n".encode())
    else:
        call_after(0, partial(log.warning, "%s", message))


def flush_output() -> None:
    """Close the logs and flush the standard streams, with a timeout."""
    call_briefly(_flush)


def call_briefly(function: Callable[[], None]) -> None:
    """Call a function that may block, and wait for it for a limited time."""
    with suppress(RuntimeError):  # raised if no thread can be started
        thread = threading.Thread(target=function, daemon=True)
        thread.start()
        thread.join(CLEANUP_TIMEOUT_S)


def call_after(seconds: float, function: Callable[[], None]) -> threading.Timer:
    """Call `function` after `seconds`, in a thread, so that a blocked event loop cannot delay it."""
    timer = threading.Timer(min(seconds, threading.TIMEOUT_MAX / 2), function)
    timer.daemon = True
    with suppress(RuntimeError):  # raised if no thread can be started
        timer.start()
    return timer


def _flush() -> None:
    for flush in (logging.shutdown, *(stream.flush for stream in (sys.stdout, sys.stderr) if stream is not None)):
        with suppress(Exception):
            flush()
