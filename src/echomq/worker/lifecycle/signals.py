"""Handles SIGTERM, SIGINT and SIGHUP, or on Windows SIGBREAK, for a worker and for a supervisor.

The first signal starts a graceful shutdown, and a second hands running jobs back at once. The same signal twice within
half a second is one request. A supervisor without a terminal takes SIGHUP as a request to replace its workers. A
process that a job forks gets the default handlers.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Generator, Iterable
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from echomq._system import system
from echomq.runtime import fork_guard
from echomq.runtime.cancellation import current
from echomq.wire.gevent_patches import unpatched_socketpair
from echomq.worker.execution.lifespan import CLEANUP_TIMEOUT_S
from echomq.worker.lifecycle.own_process import log

_ACKNOWLEDGED: Final = 0
_CLOSED: Final = 255
_CHECK_S: Final = 1.0
"""How often a worker checks that no job has removed its signal handlers."""
_DUPLICATE_S: Final = 0.5


class RecentSignals:
    """Detects duplicate signals.

    A wrapper such as `uv run` forwards a signal that its whole process group has already received.
    """

    def __init__(self) -> None:
        self._received_at: dict[int, float] = {}

    def is_duplicate(self, number: int) -> bool:
        """Record a signal, and return whether it is a duplicate of a recent signal."""
        now = time.monotonic()
        if number in self._received_at and now - self._received_at[number] < _DUPLICATE_S:
            return True
        self._received_at[number] = now
        return False

    def ignore_duplicates_at_exit(self) -> None:
        """Keep a duplicate signal from interrupting the `atexit` functions after the worker's handlers are removed."""

        def handler(previous: Any, number: int, _: object) -> None:
            if not self.is_duplicate(number):
                signal.signal(number, previous)
                signal.raise_signal(number)

        for number in tuple(self._received_at):
            signal.signal(number, partial(handler, signal.getsignal(number)))


class StopSignals:
    """A worker's signal handlers: each signal calls `stop`. Enter it on the running loop.

    It does nothing outside the main thread. A supervised worker ignores repeated signals, because its supervisor
    decides when to stop at once. `may_exit()` returns whether the process can exit without abandoning a job, and
    `end(why)` ends the process.

    Without a supervisor, `on_first()` is called from a thread at the first signal, even if the loop is blocked. That
    thread records the signals in `arrivals`.
    """

    def __init__(
        self,
        stop: Callable[[], None],
        *,
        is_stopping: Callable[[], bool],
        may_exit: Callable[[], bool],
        end: Callable[[str], None],
        on_first: Callable[[], None],
        grace_ms: int,
        supervised: bool,
        arrivals: RecentSignals,
    ) -> None:
        self._arrivals = arrivals
        self._handled = RecentSignals()
        """The signals that the loop has handled, kept to detect duplicates.

        A thread normally filters duplicates out earlier, but signals bypass it on Windows and after a job has replaced
        the wakeup fd.
        """
        self._stop = stop
        self._on_first = on_first
        self._is_stopping = is_stopping
        self._may_exit = may_exit
        self._end = end
        self._grace_ms = grace_ms
        self._supervised = supervised
        self._second_signal: SecondSignal | None = None
        self._check: asyncio.TimerHandle | None = None
        self._marked: partial[object] | None = None
        self._forks = fork_guard.forks

    def __enter__(self) -> None:
        numbers = _signals_to_handle()
        for number in numbers:
            self._set_handler(number)
        if numbers and not self._supervised:
            self._second_signal = SecondSignal(numbers, self._may_exit, self._end, self._on_first, self._arrivals)
        if numbers:
            self._keep_handlers(numbers)

    def __exit__(self, *_: object) -> None:
        # The handlers stay until the loop closes, so that a late signal does not kill the process.
        if self._second_signal is not None:
            self._second_signal.close()
        if self._check is not None:
            self._check.cancel()
            if system.ALARM and signal.getsignal(system.ALARM) is _on_stray_alarm:
                signal.alarm(0)
                signal.signal(system.ALARM, signal.SIG_DFL)

    def _set_handler(self, number: signal.Signals) -> None:
        system.add_signal_handler(asyncio.get_running_loop(), number, self._on_signal)
        self._mark(number)

    def _mark(self, number: signal.Signals) -> None:
        """Wrap the event loop's signal handler in a marker object, to detect when a job or hook replaces the handler.

        Any later call of `loop.add_signal_handler` installs the unwrapped handler again, so the marker disappears.
        """
        loop_handler: Any = signal.getsignal(number)
        self._marked = self._marked or partial(loop_handler)
        system.replace_signal_handler(number, self._marked)

    def _keep_handlers(self, numbers: Collection[signal.Signals]) -> None:
        """Reinstall handlers that a job has removed.

        A handler that a job set with `signal.signal` is left in place, because the signal still wakes the loop.
        """
        fork_guard.end_if_forked(self._forks)  # this timer can fire in a forked child, under uvloop
        loop = asyncio.get_running_loop()
        for number in numbers:
            handler = signal.getsignal(number)
            ignored = handler is signal.SIG_IGN and number is signal.SIGTERM
            if handler in (signal.SIG_DFL, signal.default_int_handler) or ignored:
                log.warning("a job removed the worker's %s handler; reinstalling it", number.name)
                self._set_handler(number)
            elif self._marked is not None and handler == self._marked.func:
                log.warning(
                    "a job or hook replaced the worker's %s handler with loop.add_signal_handler(), so that signal no "
                    "longer stops the worker: clean up in @mq.on_shutdown instead, or set process=True on the job",
                    number.name,
                )
                self._mark(number)
        # Handle stray alarms, so that they don't kill the worker. But leave a pending alarm alone: one that was set
        # before the worker started is the program's own time limit.
        if (
            system.ALARM
            and signal.getsignal(system.ALARM) is signal.SIG_DFL
            and not signal.getitimer(signal.ITIMER_REAL)[0]
        ):
            signal.signal(system.ALARM, _on_stray_alarm)
        self._check = loop.call_later(_CHECK_S, self._keep_handlers, numbers)

    def _on_signal(self, number: signal.Signals) -> None:
        if self._second_signal is not None:
            self._second_signal.acknowledge()
            # A loop that was blocked handles separate signals back to back, so they look like duplicates. The signal
            # thread saw when they really arrived, so use its count.
            if self._handled.is_duplicate(number) and self._second_signal.requests < 2:
                return
        if not self._is_stopping():
            self._stop()
            log.info(
                "received %s: the worker will claim no more jobs, and running jobs have %g s to finish",
                number.name,
                self._grace_ms / 1_000,
            )
        elif not self._supervised:
            log.warning("received %s again: handing back the running jobs at once", number.name)
            self._stop()


def watch_signals_after_loop(
    on_first: Callable[[], object], end: Callable[[str], None], arrivals: RecentSignals
) -> None:
    """Keep handling stop signals after the loop of `StopSignals` has stopped. That loop must not be closed."""
    if numbers := _signals_to_handle():
        SecondSignal(numbers, lambda: True, end, on_first, arrivals)


def ignore_stop_signals() -> None:
    """Ignore stop signals, so that the parent process decides when this process ends."""

    def ignore(*_: object) -> None:
        """Do nothing. This handler is used instead of SIG_IGN, which subprocesses would inherit."""

    for number in system.STOP_SIGNALS:
        signal.signal(number, ignore)


def _on_stray_alarm(*_: object) -> None:
    """Warn that a job's SIGALRM had no handler.

    The event loop writes the warning, because the signal may have interrupted a write to a stream that isn't reentrant.
    """
    with suppress(RuntimeError):  # the loop has stopped
        asyncio.get_running_loop().call_soon_threadsafe(
            log.warning,
            "ignoring SIGALRM: a job set an alarm without a handler (use process=True for jobs that set alarms)",
        )


@contextmanager
def supervisor_signals(*, stop: Callable[[], None], replace: Callable[[], None]) -> Generator[None]:
    """Install a supervisor's signal handlers. The callbacks can run at any point, so they may only queue work."""
    on_hangup = stop if _on_a_terminal() else replace
    arrivals = RecentSignals()

    def handler(number: int, _: object) -> None:
        if not arrivals.is_duplicate(number):
            (on_hangup if number == system.HANGUP else stop)()

    before = {number: signal.signal(number, handler) for number in _signals_to_handle()}
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, previous)


def _signals_to_handle() -> tuple[signal.Signals, ...]:
    if threading.current_thread() is not threading.main_thread():
        return ()
    # If SIGHUP is ignored, as under `nohup`, it stays ignored.
    return tuple(
        number
        for number in system.STOP_SIGNALS
        if number != system.HANGUP or signal.getsignal(number) is not signal.SIG_IGN
    )


def _on_a_terminal() -> bool:
    try:
        return sys.stdin.isatty()
    except AttributeError, ValueError:
        return False


class SecondSignal:
    """Ends the process at a second stop signal if the event loop is too blocked to handle that signal.

    It calls `end(why)` if the loop doesn't acknowledge the signal in time and `may_exit()` is true.

    `numbers` are signals with handlers on the running loop. A thread reads the interpreter's wakeup fd and forwards
    each byte to the loop, except for duplicates. Create and close this in the main thread.
    """

    def __init__(
        self,
        numbers: Collection[int],
        may_exit: Callable[[], bool],
        end: Callable[[str], None],
        on_first: Callable[[], object],
        arrivals: RecentSignals,
    ) -> None:
        self.requests = 0
        """How many stop signals have arrived, without duplicates."""
        self._arrivals = arrivals
        self._end = end
        self._on_first = on_first
        self._numbers = numbers
        self._may_exit = may_exit
        self._reader, self._writer = unpatched_socketpair()
        self._writer.setblocking(False)
        self._loop_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        self._thread = threading.Thread(target=self._watch, name="echomq signals", daemon=True)
        self._thread.start()

    def acknowledge(self) -> None:
        """Report that the loop has handled a signal."""
        self._send(_ACKNOWLEDGED)

    def close(self) -> None:
        current_fd = signal.set_wakeup_fd(self._loop_fd)
        if current_fd != self._writer.fileno():
            signal.set_wakeup_fd(current_fd)  # other code has set a different wakeup fd, so keep that one
        self._send(_CLOSED)
        # The thread refers to the app. If it were alive at the exit, Python would not flush the app's open files.
        self._thread.join(CLEANUP_TIMEOUT_S)

    def _send(self, byte: int) -> None:
        with suppress(OSError):
            self._writer.send(bytes((byte,)))

    def _watch(self) -> None:
        is_repeat = False
        with self._reader, self._writer:
            while (byte := self._next_byte(None)) != _CLOSED:
                if byte not in self._numbers:
                    continue
                if not is_repeat:
                    self._on_first()
                elif not self._wait_for_loop() and self._may_exit():
                    self._end(f"received {signal.Signals(byte).name} again while the event loop was blocked")
                is_repeat = True

    def _wait_for_loop(self) -> bool:
        """Return whether the loop acknowledges the signal, or finishes, in time."""
        ends_at = time.monotonic() + CLEANUP_TIMEOUT_S
        while (left_s := ends_at - time.monotonic()) > 0:
            with suppress(TimeoutError):
                if (byte := self._next_byte(left_s)) == _CLOSED:
                    self._send(_CLOSED)
                if byte in (_ACKNOWLEDGED, _CLOSED):
                    return True
        return False

    def _next_byte(self, timeout_s: float | None) -> int:
        self._reader.settimeout(timeout_s)
        byte = self._reader.recv(1)
        while byte[0] in self._numbers and self._arrivals.is_duplicate(byte[0]):
            byte = self._reader.recv(1)
        self.requests += byte[0] in self._numbers
        if byte[0] not in (_ACKNOWLEDGED, _CLOSED):
            with suppress(OSError):  # the loop is closed, or its buffer is full
                system.wake(self._loop_fd, byte)
        return byte[0]


# Signal handlers in forked children

_RESET_IN_FORKS: Final = (*system.STOP_SIGNALS, system.ALARM) if system.ALARM else ()

_workers: Final[list[tuple[bool, dict[signal.Signals, object]]]] = []
"""For each worker in this process: whether it owns the process, and the handlers it started with."""
_masks: Final[dict[int, Iterable[int]]] = {}
"""The signal mask to restore, for each thread that is forking."""


@contextmanager
def default_signals_in_forks(*, owns_process: bool) -> Generator[None]:
    """Reset the current signal handlers to the defaults in forked children.

    Unless `owns_process`, this applies only to children that jobs fork.

    With the worker's handlers a child would ignore `terminate()`, and pass the signal on to the worker through the
    loop's wakeup descriptor. Signals are blocked during the fork, so that an early signal is delivered only after the
    default handlers are in place.
    """
    handlers: dict[signal.Signals, object] = {number: signal.getsignal(number) for number in _RESET_IN_FORKS}
    _workers.append((owns_process, handlers))
    try:
        yield
    finally:
        _workers.remove((owns_process, handlers))


def _before_fork() -> None:
    if any(owns_process or current.get(None) is not None for owns_process, _ in _workers):
        _masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, _RESET_IN_FORKS)


def _unblock() -> None:
    if (mask := _masks.pop(threading.get_ident(), None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    if threading.get_ident() not in _masks:
        return
    signal.set_wakeup_fd(-1)
    for _, handlers in _workers:
        for number, handler in handlers.items():
            if callable(handler) and signal.getsignal(number) == handler:  # a handler that the job has set stays
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    _unblock()


system.at_fork(before=_before_fork, after_in_parent=_unblock, after_in_child=_after_fork_in_child)
