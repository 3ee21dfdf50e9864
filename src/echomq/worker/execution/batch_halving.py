"""Makes the calls for one batch. A failed call is split in half repeatedly, until each failing job is isolated.

The next call may need the memory that a failed call has taken, such as a GPU's. So it begins once the failure has been
reported, and the variables in its traceback are free.

`batches.py` collects the batch. A `Caller` makes each call: see `batch_calls.py` and `process_runs.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from traceback import clear_frames
from types import TracebackType
from typing import Any, Final, Protocol, TypeAlias

from echomq.app.jobs.batch import is_error
from echomq.app.jobs.retry_snooze_discard import Retry, Snooze
from echomq.helpers.exception_groups import leaves_of
from echomq.helpers.once import Once
from echomq.helpers.text import counted
from echomq.runtime.cancellation import CancelToken, RunToken
from echomq.runtime.error_text import summary, traceback_of
from echomq.runtime.outcomes import RELEASED, Outcome
from echomq.runtime.timed_out_threads import TimedOutThreads
from echomq.worker.child_processes.process_pool import JobProcessDiedError, JobProcessUnavailableError
from echomq.worker.execution.child_results import ChildResults
from echomq.worker.execution.job_run import Run
from echomq.worker.execution.middleware_runner import free_variables

log: Final = logging.getLogger("echomq.worker")

_OUTAGE_THRESHOLD: Final = 3
"""When this many single-job calls fail in a row, the cause is assumed to be an outage rather than bad items."""

_REPORT_S: Final = 5.0
"""The longest that the next call waits for the `error` hooks of failed jobs."""

_WHOLE_CALL_ERRORS: Final = (Retry, Snooze, JobProcessUnavailableError)

Answers: TypeAlias = Sequence[object] | BaseException
"""A result or an error for each job of a call, or the error of the call itself."""


@dataclass(slots=True, eq=False)
class Member:
    """A job in a batch, either waiting for its call or being processed by it."""

    run: Run
    token: CancelToken | None
    timeout_ms: int | None
    """The timeout of each call."""
    child_results: ChildResults | None = None
    due: float = 0.0
    """The loop time at which the job stops waiting for more jobs to join its batch."""
    batch: RunningBatch | None = None
    was_called: bool = False
    refusal: Outcome | None = None
    """The job's outcome if it was not allowed to join a call."""
    answer: asyncio.Future[tuple[Any, TracebackType | None]] = field(default_factory=asyncio.Future[Any])
    reported: asyncio.Future[None] | None = None
    """Created when the job gets an error, and done when its middleware has seen that error."""

    def tell(self, value: object) -> None:
        """Give the job its result, or the error to raise, unless it already has an answer or was cancelled."""
        if not self.answer.done():
            trace = None
            if is_error(value):
                # Many jobs may raise the same exception object, and every raise extends its traceback, so save the
                # original traceback.
                trace = _user_traceback(value)
                self.reported = asyncio.Future()
            self.answer.set_result((value, trace))

    def note_reported(self) -> None:
        """Record that the job's run is over. Whoever has added the job to a batch must call this."""
        if self.reported is not None:
            self.reported.set_result(None)

    def refuse(self, outcome: Outcome) -> None:
        """Remove the job from its batch, to be settled with `outcome`.

        The job's waiting coroutine raises `Snooze`, so that its middleware does not see a failure.
        """
        self.refusal = outcome
        self.tell(Snooze(0))


class Caller(Protocol):
    """Calls batch functions, either in this process or in a job process."""

    def prepare(self, member: Member, /) -> Outcome | None:
        """Make a job ready for a call. Return its outcome instead if it may no longer start."""
        ...

    def can_interrupt(self, member: Member, /) -> bool:
        """Return whether cancelling `call` stops this job's function."""
        ...

    async def call(self, members: list[Member], token: RunToken, /) -> Answers:
        """Call the batch function once, and return a result or an error for each job, or the error of the call.

        An implementation may remove jobs from `members` with `may_start`. It then answers only for the remaining jobs.
        """
        ...


def may_start(members: list[Member], caller: Caller) -> bool:
    """Remove the members that were cancelled or may no longer start, and return whether any members remain."""
    for member in members:
        if not member.answer.done() and (refusal := caller.prepare(member)) is not None:
            member.refuse(refusal)
    members[:] = _unanswered(members)
    return bool(members)


class RunningBatch:
    """A batch that has started, and whose jobs do not all have a result or an error yet.

    `timed_out` tracks the timed-out calls that still run in threads. With too many of them, the worker is stuck.
    """

    def __init__(self, members: list[Member], caller: Caller, timed_out: TimedOutThreads) -> None:
        self._members = members
        self._name = members[0].run.job.name
        self._caller = caller
        self._timed_out = timed_out
        self._token = RunToken()
        """The cancel token of the latest call."""
        self._is_abandoned = False
        self._single_failures = 0
        self._logged = Once()
        self._outage_errors = Once()
        self.task = asyncio.create_task(self._answer_all())

    async def leave(self, member: Member) -> None:
        """Handle an interrupted job. If no other job still needs the call, cancel the call and wait for it to end."""
        if not self._is_abandoned and all(other.answer.done() for other in self._members):
            self._is_abandoned = True
            self._token.cancel("all jobs of the call were cancelled or handed back")
            if self._caller.can_interrupt(member) or self._token.awaited is not None:
                self.task.cancel()
        if self.task.cancelling():
            await asyncio.wait([self.task])

    async def _answer_all(self) -> None:
        parts = [list(self._members)]
        while parts and not self._timed_out.hold_every_slot:
            parts += reversed(await self._call(parts.pop()))
        if parts:
            await self._hand_back(was_halved=len(parts) > 1)

    async def _call(self, part: list[Member]) -> list[list[Member]]:
        """Call the function for a part of the batch. Return the halves that are still to be called, if any."""
        if not may_start(part, self._caller):
            return []
        self._token = RunToken()
        answers = await self._caller.call(part, self._token)
        errors = [answers] if isinstance(answers, BaseException) else list(filter(is_error, answers))
        waiting = _unanswered(self._members) if errors else []
        halves = self._answer(part, answers)
        if errors:
            await _free_once_reported(errors, [member.reported for member in waiting if member.reported is not None])
        return halves

    def _answer(self, part: list[Member], answers: Answers) -> list[list[Member]]:
        """Give the jobs of a call their results or errors, or else return the halves in which to repeat it."""
        for member in part:
            member.was_called = True
        if not isinstance(answers, BaseException):
            self._single_failures = 0
            for member, answer in zip(part, answers, strict=True):
                member.tell(answer)
        elif isinstance(answers, _WHOLE_CALL_ERRORS):
            for member in part:
                member.tell(answers)
        elif len(part) == 1:
            part[0].tell(answers)
            self._single_failures += 1
            if self._single_failures >= _OUTAGE_THRESHOLD:
                self._fail_remaining(answers)
        elif _unanswered(part):
            self._log_halving(len(part), answers)
            return [part[: len(part) // 2], part[len(part) // 2 :]]
        return []

    def _log_halving(self, size: int, error: BaseException) -> None:
        """Log a failed call, once per exception class. If both halves succeed, this is the only record of the error."""
        if self._logged.is_first(_classes_of(error)):
            trace = _user_traceback(error)
            message = "a call of %s with %d items failed, and is repeated in halves: %s"
            exc_info = None if trace is None else (type(error), error, trace)
            log.warning(message, self._name, size, summary(error), exc_info=exc_info)

    def _fail_remaining(self, error: BaseException) -> None:
        """Fail the batch's remaining jobs with `error` without calling the function, because an outage is assumed.

        Jobs that the error would make dead or stalled are not failed here, and stay in the batch. Which jobs those are
        depends only on the exception class, so this is done once per class.
        """
        if not isinstance(error, JobProcessDiedError) and self._outage_errors.is_first(_classes_of(error)):
            for member in _unanswered(self._members):
                if member.run.context(member.token).will_retry(error):
                    member.tell(error)

    async def _hand_back(self, *, was_halved: bool) -> None:
        """Return the batch's remaining jobs to their queue without using up an attempt, because the worker is stuck."""
        remaining = _unanswered(self._members)
        # If the batch was halved but none of its jobs has finished, keep one job and call the function for it alone.
        # Otherwise the same batch could go from worker to worker, and leave each one stuck without making progress.
        last_call = [remaining.pop(0)] if was_halved and len(remaining) == len(self._members) else []
        if remaining:
            log.warning(
                "the worker is stuck, so it is handing back %s of the batch function %s",
                counted(len(remaining), "job"),
                self._name,
            )
        for member in remaining:
            member.refuse(RELEASED)
        await self._call(last_call)


async def _free_once_reported(errors: list[BaseException], reports: list[asyncio.Future[None]]) -> None:
    """Drop the local variables that a call's errors keep alive. They are in cycles, so nothing else does that soon."""
    traces = list(map(traceback_of, errors))  # the jobs replace these when they raise the errors again

    def free(_: object) -> None:
        free_variables(*errors)
        for trace in traces:
            clear_frames(trace)

    reported = asyncio.gather(*reports)
    reported.add_done_callback(free)
    await asyncio.wait([reported], timeout=_REPORT_S)


def _unanswered(members: list[Member]) -> list[Member]:
    return [member for member in members if not member.answer.done()]


def _classes_of(error: BaseException) -> frozenset[type[BaseException]]:
    """Return an error's class, and for a group also the classes of the exceptions in it."""
    return frozenset(map(type, (error, *leaves_of(error))))


def _user_traceback(error: BaseException) -> TracebackType | None:
    """Return an error's traceback, starting at the first frame outside EchoMQ."""
    trace = traceback_of(error)
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith("echomq."):
        trace = trace.tb_next
    return trace
