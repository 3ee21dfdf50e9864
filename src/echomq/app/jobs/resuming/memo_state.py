"""The memo state that all tasks and threads of one run share, and how that state determines the run's outcome.

`memo.py` explains the design, and updates this state.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import weakref
from collections import deque
from contextlib import suppress
from contextvars import ContextVar
from types import CoroutineType
from typing import Any, Final, TypeAlias

from echomq.app.jobs.resuming.step_types import is_unstarted
from echomq.app.jobs.resuming.transactions import Transaction, end_transactions
from echomq.app.jobs.retry_snooze_discard import Discard, Suspended
from echomq.app.payload.memo_values import Signal, words
from echomq.helpers.exception_groups import leaves_of, with_causes
from echomq.helpers.once import Once
from echomq.identity.errors import InvalidInputError
from echomq.protocol.verbs import memo
from echomq.protocol.verbs.run_notes import FailedStep
from echomq.runtime.error_text import traceback_of
from echomq.runtime.outcomes import RELEASED, Outcome

_log: Final = logging.getLogger("echomq.worker")

_POLL_S: Final = 0.01
"""How often a failing run checks whether its steps have finished."""

_has_failed: Final[ContextVar[object]] = ContextVar("echomq_has_failed", default=None)
"""A marker that is set when a job's function raises, to detect tasks that outlive the function.

The job's hooks and dependencies see the marker, but tasks that the job started earlier do not.
"""

_Call: TypeAlias = "tuple[CoroutineType[Any, Any, object], object]"
"""A coroutine that `astep` or a similar method returned to the job, paired with that call's first argument.

The argument is a name, a signal or a cursor position.
"""

_TraceKey: TypeAlias = tuple[int, int, int]
"""Identifies a traceback without keeping its frames alive.

It holds the traceback's `id()`, and also its line and instruction, because Python reuses the ids of freed objects.
"""


class MemoState:
    """The memo state of one run. It must not refer to the `ActiveJob`, which refers to the run: that makes a cycle."""

    def __init__(self, job_id: str, began: float) -> None:
        self._id = job_id
        self._began = began
        self.entries: dict[str, bytes] = {}
        self.ending: Outcome | Exception | None = None
        """The outcome or error that ends the run, even if the job catches the exception. No step runs once it is
        set."""
        self.death: str | None = None
        """Why the job is dead, or None. The job stays dead even if it catches `Discard`.

        This overrides `ending`, and cleanup steps still run.
        """
        self.died_in: int | None = None
        """The id of the task or thread in which `Memo.die` was called."""
        self.token: int | None = None
        """The token of the claim under which the memo was loaded. None until the memo is loaded."""
        self.last_write = memo.NO_WRITE
        """The run's latest write to the memo, in the server's order."""
        self._last_position = self._last_at_ms = 0
        self._noting_write = threading.Lock()
        self.standing = memo.Standing(0, False, "")
        self.asked_at = 0.0
        """When the request that returned `standing` was sent, in monotonic seconds."""
        self.taken: dict[str, frozenset[str]] = {}
        """The memo entries of the steps, cursors and waits that this run has used, to detect a name used twice.

        Each entry maps to the steps that enclose it.
        """
        self.names = set[str]()
        """The entries that count towards `MAX_MEMO_NAMES`."""
        self.own_bytes = 0
        """The total size of EchoMQ's internal entries, which don't count towards the memo's size limit."""
        self.open: dict[str, asyncio.Task[Any] | None] = {}
        """The steps that have been called and have not ended, each with its task if it has one."""
        self.running: dict[str, int] = {}
        """The open steps whose functions have been called, each with the run's `age_ms` at that call."""
        self.raised: dict[str, FailedStep] = {}
        """The steps that have raised in this run."""
        self._step_by_trace: dict[_TraceKey, str] = {}
        """The entries of the steps that raised, keyed by the error's traceback at the point where it left the step."""
        self.cleanups: dict[str, frozenset[str]] = {}
        """The steps called in `except` and `finally` blocks, each with the steps that enclose it."""
        self.timeouts: dict[str, int] = {}
        """For each signal, how many times this run's `receive` has timed out."""
        self.eager_transactions = set[Transaction]()
        """The Django atomic blocks that the job has opened in eager mode.

        They may be nested in an atomic block of the job's caller, and so never commit.
        """
        self.loading = threading.Lock()
        self.aloading = asyncio.Lock()
        self._failure: object = None
        self._new_calls: deque[_Call] = deque()
        self._kept_calls: list[_Call] = []
        self._asave_warning = Once()

    @property
    def age_ms(self) -> int:
        """How long ago the run began."""
        return round((time.perf_counter() - self._began) * 1_000)

    def note_write(self, entry: str, recorded: memo.Recorded) -> None:
        """Make a write the run's last one, unless a concurrent write has reached the server after it."""
        at_ms = str(recorded.at_ms) if entry.startswith("cursor:") else ""
        with self._noting_write:
            # The position falls if the job's row loses a field, as it can with `progress`. So compare the times too.
            is_newer = recorded.at_ms > self._last_at_ms and not recorded.was_there
            if is_newer or recorded.position >= self._last_position:
                self.last_write = memo.LastWrite(self.last_write.load, entry, at_ms)
                self._last_position, self._last_at_ms = recorded.position, recorded.at_ms

    def step_so_far(self, entry: str) -> FailedStep:
        """Return a `FailedStep` with a step's name, start time and duration so far."""
        now_ms = self.age_ms
        after_ms = self.running.get(entry, now_ms)
        return FailedStep(entry.partition(":")[2], after_ms, now_ms - after_ms)

    def note_failed_step(self, entry: str, error: BaseException) -> None:
        """Record that `error` is propagating out of an open step."""
        self.raised[entry] = self.step_so_far(entry)
        if keys := _trace_keys(error)[1:]:  # skip the frame of `Memo.open_step`, which `contextmanager` removes
            self._step_by_trace[keys[0]] = entry

    # Methods that detect a forgotten `await`

    def expect_await(self, call: _Call) -> None:
        """Report a missing `await` if the job never starts this coroutine."""
        self._new_calls.append(call)

    def notice_dropped_calls(self) -> None:
        """Report the coroutines that the job dropped without awaiting. Those it still holds may be awaited later."""
        while self._new_calls:
            try:
                coroutine, subject = self._new_calls.popleft()
            except IndexError:  # another thread took the last call
                return
            if self._is_unawaited(coroutine, subject):
                method, reference = coroutine.__name__, weakref.ref(coroutine)
                del coroutine
                if (kept := reference()) is None:
                    self._report_missing_await(method, subject, has_returned=False)
                else:
                    self._kept_calls.append((kept, subject))

    def _is_unawaited(self, coroutine: CoroutineType[Any, Any, object], subject: object) -> bool:
        """Whether the job never started this coroutine.

        An `astep` whose step is already in the memo doesn't count. It may have been passed to an outer step that was
        skipped, and so was never meant to be awaited in this run.
        """
        return is_unstarted(coroutine) and not (coroutine.__name__ == "astep" and f"step:{subject}" in self.entries)

    def _report_missing_await(self, method: str, subject: object, *, has_returned: bool) -> None:
        """Fail the run because a call was never awaited. The error names the call, since no traceback points to it.

        If the job's function has already returned, the job is marked dead, because a retry would repeat its work. A
        missing `await` on `asave` only logs a warning, because an unsaved cursor matters only to a later run.
        """
        if method == "asave":
            if self._asave_warning.is_first():
                _log.warning(
                    "job %s: asave() was never awaited, so it saved nothing: add await before the call", self._id
                )
        elif self.ending is None:
            call = f"{method}({subject.name if isinstance(subject, Signal) else subject!r:.200}, ...)"
            message = f"{call} was never awaited, so it did nothing: write await before it"
            if has_returned:
                self.death = self.death or message
            else:
                self.ending = InvalidInputError(message)

    # Methods for when the job's function has returned or raised

    def check_return(self) -> None:
        """Raise if the run must not succeed although its function has returned, e.g. after a forgotten `await`."""
        for coroutine, subject in (*self._kept_calls, *self._new_calls):
            if self._is_unawaited(coroutine, subject):
                self._report_missing_await(coroutine.__name__, subject, has_returned=True)
        self._function_ended()
        if self.death is not None:
            raise Discard(self.death)
        if self.ending is not None:
            raise Suspended

    def finish_steps(self) -> None:
        """After the job's function raises, wait for its open steps, so that they don't overlap with its retry."""
        self._function_raised()
        while self._is_busy():
            time.sleep(_POLL_S)

    async def afinish_steps(self, *, is_interrupted: bool) -> None:
        """Async version of `finish_steps`. A timeout, a cancel request or the grace period's end cancels the steps."""
        self._function_raised()
        loop = asyncio.get_running_loop()
        with suppress(asyncio.CancelledError):  # keep the function's original error
            while self._is_busy() and not is_interrupted:  # noqa: ASYNC110  (threads set no event)
                await asyncio.sleep(_POLL_S)
        if tasks := {step_task for step_task in list(self.open.values()) if step_task and step_task.get_loop() is loop}:
            for step_task in tasks:
                if not step_task.cancelling():
                    step_task.cancel()
            await asyncio.wait(tasks)

    @property
    def outlives_function(self) -> bool:
        """Whether the caller is a task or thread that is still running after the job's function raised."""
        return self._failure is not None and _has_failed.get() is not self._failure

    def _function_raised(self) -> None:
        if self._failure is None:
            self._failure = object()
            if running := sorted(self.running):
                _log.info(
                    "job %s raised an exception; waiting for %s to finish", self._id, ", ".join(map(words, running))
                )
        _has_failed.set(self._failure)
        self._function_ended()

    def _function_ended(self) -> None:
        self._new_calls.clear()
        self._kept_calls.clear()
        end_transactions(self.eager_transactions, committed=True)

    def _is_busy(self) -> bool:
        """Whether any open step can still finish. A step on a stopped event loop never will."""
        return any(task is None or task.get_loop().is_running() for task in list(self.open.values()))

    # Methods that determine how the run ended

    def real_error(self, raised: BaseException) -> BaseException:
        """Return the exception that the run ends with, given the one that its function raised."""
        if self.death is not None:
            if all(type(leaf) is Discard and leaf.reason == self.death for leaf in leaves_of(raised)):
                return raised
            if isinstance(raised, Exception):
                _log.warning(
                    "job %s is dead, and raised another exception during its cleanup", self._id, exc_info=raised
                )
            return Discard(self.death).with_traceback(raised.__traceback__)
        if self.ending is None:
            return raised
        if isinstance(self.ending, Exception):
            ending, self.ending = self.ending, RELEASED  # drop the error to avoid a cycle through its traceback
            return ending.with_traceback(raised.__traceback__)
        if isinstance(raised, Suspended):
            return raised
        if isinstance(raised, Exception):
            _log.warning(
                "a job raised an exception while it was being suspended for a wait; ignoring the exception",
                exc_info=raised,
            )
        return Suspended()

    def failed_step(self, error: BaseException) -> FailedStep | None:
        """Return the step that raised the run's error or one of its causes, or else a step that is still running."""
        for cause in with_causes(error):
            for key in reversed(_trace_keys(cause)):
                if (entry := self._step_by_trace.get(key)) is not None and entry not in self.entries:
                    return self.raised[entry]
        return next(map(self.step_so_far, reversed(list(self.running))), None)

    def warn_of_cleanups(self) -> None:
        """Before a retry, warn about each recorded step that ran in an `except` or `finally` block.

        Such a step may have undone the work of earlier steps, which the retry will skip because they are recorded.
        """
        for entry, enclosing in tuple(self.cleanups.items()):
            if entry in self.entries and not any(outer in self.entries for outer in enclosing):
                _log.warning(
                    "job %s will be retried, but %s already ran in an except or finally block; the retry will not "
                    "repeat that step or redo the work that it undid: undo work only `if not job.will_retry(error)`",
                    self._id,
                    words(entry),
                )


def _trace_keys(error: BaseException) -> list[_TraceKey]:
    """Return a key for each entry of an error's traceback, outermost first."""
    keys: list[_TraceKey] = []
    trace = traceback_of(error)
    while trace is not None:
        keys.append((id(trace), trace.tb_lineno, trace.tb_lasti))
        trace = trace.tb_next
    return keys
