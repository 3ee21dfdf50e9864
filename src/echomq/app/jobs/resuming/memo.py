"""Reads and writes a job's memo during one run, and decides whether the run may continue (protocol §15).

A job that resumes starts from its first line in every run. Its *memo*, stored in its row on the server, has an *entry*
such as `step:charge` for each operation that it has finished, and a step that has an entry returns that value without
running. To wait, the job ends its run by raising `Suspended`. The job's code can catch any exception, so the reason why
a run ends is kept in `MemoState` (`memo_state.py`) and not in the exception.

Each reply from the server includes the run's *standing*: how long its lease lasts, whether its worker is stopping, and
whether the job was cancelled. A step starts only if the standing is recent, so that a run stops once it has lost its
lease.

A server that falls back to an earlier state, as in a failover, may lose some of a run's records while the run goes on.
So each call names the run's last write, and the run ends if that is gone. The memo therefore never has a gap.

The methods that talk to the server are plans that are safe to repeat, and `Memo.run` and `Memo.arun` run them. The
calls are built in `protocol/verbs/memo.py`, and the methods that users call are in `resumable.py`.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from hashlib import sha256
from types import CoroutineType
from typing import Any, Final, NoReturn, TypeVar

from echomq.app.client.client import Client
from echomq.app.errors import SerializationError
from echomq.app.jobs.resuming.checked_calls import is_cleaning_up
from echomq.app.jobs.resuming.memo_state import MemoState
from echomq.app.jobs.resuming.step_values import StepValue, split_unset, type_of_cursor, with_unset
from echomq.app.jobs.resuming.step_writes import committing
from echomq.app.jobs.resuming.transactions import Transaction, WatchedSession, atomic_blocks
from echomq.app.jobs.retry_snooze_discard import Cancelled, Discard, Suspended
from echomq.app.payload.memo_values import MemoValue, words
from echomq.app.payload.return_values import unset_bytes
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.errors import OverloadedError, StaleTokenError, StateError, is_lost_write
from echomq.protocol.limits import MAX_MEMO_NAMES, MAX_MEMO_PAYLOADS, MAX_STEP_NAME
from echomq.protocol.replies import Claimed
from echomq.protocol.validation import new_name
from echomq.protocol.verbs import memo
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.outcomes import RELEASED, Outcome, Waiting
from echomq.wire.outage import is_outage

T = TypeVar("T")

_log: Final = logging.getLogger("echomq.worker")

_MAX_STANDING_AGE_S: Final = 0.1
"""How long a run may rely on the server's last report of its lease and cancellation status.

After that, a new step asks the server again, because the process may have been paused and lost its lease.
"""
_RETRY_S: Final = 0.2
_UNCOMMITTED: Final = (
    "writes in a transaction that it leaves open, so a rollback would lose the write while the step stays recorded: "
    "begin and commit the transaction inside the step, or write outside any step"
)

_enclosing_steps: Final[ContextVar[frozenset[str]]] = ContextVar("echomq_steps", default=frozenset())
"""The memo entries of the steps that enclose the current code."""


class Memo:
    """Gives a `JobContext` access to its run's memo. `active` is None in eager mode."""

    __slots__ = ("_active", "_claimed", "_sessions", "_state", "entries", "id", "mq", "queue")

    def __init__(
        self,
        mq: Client,
        queue: str,
        claimed: Claimed,
        active: ActiveJob | None,
        state: MemoState,
        sessions: Sequence[WatchedSession],
    ) -> None:
        self.mq, self.queue, self.id, self.entries = mq, queue, claimed.id, state.entries
        self._claimed, self._active, self._state, self._sessions = claimed, active, state, sessions

    @property
    def _token(self) -> int:
        """The token of the job's current claim.

        It changes if the lease expires and this worker claims the job again during the run.
        """
        return (self._claimed if self._active is None else self._active.job).attempts

    # Methods that end the run, or check whether it may continue

    def end(self, ending: Outcome | Exception) -> NoReturn:
        """End the run by raising `Suspended`, and store `ending` as the run's outcome or error.

        If `ending` is an error, it is not raised here, so that the job cannot mistake it for a step's failure.
        """
        if self._state.ending is None:
            self._state.ending = ending
        del ending  # avoid a cycle: the error will get a traceback that refers to this frame
        raise Suspended

    def die(self, reason: str) -> NoReturn:
        """Mark the job dead and raise `Discard`. It propagates like any exception, so the job can run cleanup steps."""
        state = self._state
        if state.ending is not None:
            raise Suspended
        if state.death is None:
            state.death, state.died_in = reason, _task_or_thread()
        raise Discard(reason)

    def expect_await(self, coroutine: CoroutineType[Any, Any, object], subject: object) -> None:
        """Track a call's coroutine, to report it if it is never awaited. `subject` is the call's first argument."""
        self._state.expect_await((coroutine, subject))

    def _check_may_begin(self) -> None:
        """Check for two mistakes before a step, wait or cursor save: a forgotten `await`, and a swallowed `Discard`.

        A forgotten `await` fails the run. A job that caught the `Discard` from `die` and kept going is stopped, unless
        it is cleaning up.
        """
        state = self._state
        state.notice_dropped_calls()
        if state.death is not None and not is_cleaning_up.get():
            # Stop only the job's own task and the task or thread that called `die`. Other tasks and threads may
            # continue, because the job may have started them to clean up.
            own_task = None if self._active is None else self._active.task
            if _task_or_thread() in (state.died_in, id(own_task)):
                raise Suspended

    def _check_not_ended(self) -> None:
        if self._state.ending is not None:
            raise Suspended  # raise again, since the job may have caught the first `Suspended`
        if (active := self._active) is not None:
            if active.lost or active.outcome is not None:
                self.end(RELEASED)
            if active.reason is not None:
                self.end(Cancelled(active.reason))
            if active.interrupted:
                self.end(RELEASED)

    def _may_have_run_elsewhere(self) -> bool:
        """Whether another worker may have claimed the job, and added entries, since this run loaded the memo."""
        return self._state.token is not None and self._token > self._state.token + 1

    def check_holds_job(self) -> None:
        """End the run if the job was cancelled, or if its lease may have expired."""
        state = self._state
        self._check_not_ended()
        if state.standing.cancel_reason:
            self.end(Cancelled(state.standing.cancel_reason))
        if self._may_have_run_elsewhere() or time.monotonic() >= state.asked_at + state.standing.lease_left_ms / 1_000:
            self.end(RELEASED)

    def check_may_continue(self) -> None:
        """Like `check_holds_job`, but also release the job if its worker is stopping.

        The job is not released while another step is running, during cleanup, or inside a transaction.
        """
        state = self._state
        self.check_holds_job()
        if state.standing.is_stopping and not (
            state.running.keys() - _enclosing_steps.get()
            or state.death
            or is_cleaning_up.get()
            or self.open_transactions()
        ):
            self.end(RELEASED)

    def check_may_save(self) -> None:
        """Raise `Suspended` if the run is already ending, so that no cursor is saved.

        This happens when a job saves in a `finally` block while the `Suspended` from a wait is propagating.
        """
        self._check_may_begin()
        if self._state.ending is not None:
            raise Suspended

    # The job's database transactions

    def open_transactions(self) -> list[Transaction]:
        """Return the job's own database transactions that are open around the caller."""
        blocks = atomic_blocks()
        if self.mq.backend.eager is not None:
            self._state.eager_transactions.update(blocks)
        for session in self._sessions:
            if (found := session.open_transaction()) is not None:
                blocks.append(found)
        return blocks

    def committing(self, entry: str) -> AbstractContextManager[None]:
        """Return a block for a step's function, which marks the job dead if the step leaves a write uncommitted."""
        return committing(self._sessions, lambda: self.die(f"{words(entry)} {_UNCOMMITTED}"))

    # Methods that reserve the names of steps, cursors and waits

    def take(self, kind: str, name: str) -> str:
        """Reserve the name of a step, cursor or wait for this run. Return its memo entry, such as `step:charge`."""
        self._check_may_begin()
        self._check_not_ended()
        try:
            entry = f"{kind}:{new_name(f'the name of a {kind}', name, MAX_STEP_NAME)}"
        except InvalidInputError as error:
            self.die(str(error) if isinstance(name, str) else f"{error}: write {kind}('a name', ...)")
        if entry in self._state.taken:
            advice = f"give each its own name, as in f{name + ':{n}'!r}"
            if kind == "signal":
                advice = f"it has come already: give each signal its own name, as in Signal(f{name + ':{n}'!r}, ...)"
            self.die(f"{words(entry)} is used twice in one run: {advice}")
        self._state.taken[entry] = _enclosing_steps.get()
        return entry

    def check_room(self, entry: str, what: str | None = None) -> None:
        """Count an entry towards `MAX_MEMO_NAMES` before it is used, and mark the job dead if it is over the limit.

        The cleanup steps of a job that is already dead may exceed the limit.
        """
        names = self._state.names
        if entry in names or len(names) < MAX_MEMO_NAMES:
            names.add(entry)
        elif self._state.death is None:
            self.die(
                f"{words(what or entry)} is over the limit of {MAX_MEMO_NAMES:,} names: loop with a cursor, "
                "and wait between the rounds with raise Snooze(...)"
            )

    # Methods for steps

    @contextmanager
    def open_step(self, name: str, function: object) -> Generator[str]:
        """Reserve a step's name. If the step raises, free its name and those of nested steps, to allow a retry."""
        state, entry = self._state, self.take("step", name)
        if not callable(function):
            self.die(f"{words(entry)} needs a function, not {type(function).__name__}: write step(name, f, x)")
        state.open[entry] = _current_task()
        _enclosing_steps.set((outside := _enclosing_steps.get()) | {entry})
        try:
            if state.outlives_function and not outside:
                raise Suspended
            if is_cleaning_up.get():
                state.cleanups[entry] = outside
            yield entry
        except BaseException as error:
            for taken_entry, enclosing in list(state.taken.items()):
                if taken_entry == entry or entry in enclosing:
                    state.taken.pop(taken_entry, None)
            state.note_failed_step(entry, error)
            raise
        finally:
            # Don't use `ContextVar.reset`. An abandoned coroutine reaches this line in another context, where `reset`
            # would raise.
            _enclosing_steps.set(outside)
            state.open.pop(entry, None)
            state.running.pop(entry, None)

    def must_ask(self, entry: str | None) -> bool:
        """Whether to query the server before using `entry`.

        That is needed if the memo is not loaded yet, or if `entry` is not recorded and the server's last report of the
        run's status is too old.
        """
        state = self._state
        return state.token is None or (
            entry not in self.entries and time.monotonic() - state.asked_at > _MAX_STANDING_AGE_S
        )

    def starts(self, entry: str, form: StepValue) -> bool:
        """Mark a step as running and return True, or return False if it is already recorded. May end the run."""
        if entry in self.entries:
            return False
        self.check_may_continue()
        self.check_room(entry)
        if why := form.why_never_stored():
            self.die(f"{words(entry)} has not run, since what it returns cannot be kept: {why}")
        self._state.running[entry] = self._state.age_ms
        return True

    # Methods for waits: `sleep`, `receive` and `gather`

    def check_is_alone(self, entry: str) -> None:
        """Mark the job dead if it waits while a step is open, or in a task other than its own.

        A wait ends the run, which would cut off that step or the job's other tasks.
        """
        task = None if self._active is None else self._active.task
        if self._state.death is not None:
            self.die(self._state.death)  # a dead job can't wait
        if self._state.open or (task is not None and _current_task() not in (None, task)):
            self.die(f"{words(entry)} is inside or beside a step or task: wait in the job's own function")
        self.check_room(entry)

    def wait(self, entry: str, delay_ms: int, at_ms: int | None = None) -> None:
        """Return if the wait is already over. Otherwise suspend the job."""
        if entry not in self.entries:
            self.suspend(entry, delay_ms, at_ms)

    def receive(self, entry: str, limit_ms: int) -> Plan[bool]:
        """Return True if the signal has arrived, or False if this wait has timed out. Otherwise suspend the job.

        A job may wait for the same signal again after a timeout. A timeout is recorded in the same memo entry that a
        sender writes the signal to, so the next wait first moves that record to a separate entry.
        """
        state = self._state
        before = state.timeouts.get(entry, 0)
        if before and (last := memo.timeout_entry(entry, before)) not in self.entries:
            self.check_room(last, entry)
            asked_at = time.monotonic()
            again = memo.signal_again(self.queue, self.id, self._token, entry, last, state.last_write)
            self._note_standing((yield again), asked_at)
            self.entries[last] = self.entries.pop(entry)
        if memo.timeout_entry(entry, before + 1) not in self.entries:
            self.wait(entry, limit_ms)
            if self.entries[entry]:
                return True
        state.timeouts[entry] = before + 1
        del state.taken[entry]
        return False

    def suspend(self, entry: str, delay_ms: int, at_ms: int | None = None) -> NoReturn:
        """End the run. The job runs again when `entry` is written, or else after `delay_ms` or at `at_ms`."""
        self._check_not_ended()
        if self._may_have_run_elsewhere():
            self.end(RELEASED)
        for failed_entry in sorted(self._state.raised.keys() - self.entries.keys()):
            _log.warning(
                "job %s: %s raised an exception and was not recorded, so it will run again after %s; catch the "
                "exception inside the step to record its outcome",
                self.id,
                words(failed_entry),
                words(entry),
            )
        if at_ms is not None:
            delay_ms = max(0, at_ms - self.mq.backend.server_clock.now_ms())
        self.end(Waiting(delay_ms, entry=entry, at_ms=at_ms, after=self._state.last_write))

    # Methods that encode and decode the values of entries

    def form(self, entry: str, annotation: Any) -> StepValue:
        """Return the encoder and decoder for an entry's value."""
        return StepValue(words(entry), annotation, self.mq)

    def cursor_form(self, entry: str, start: object) -> StepValue:
        """Return the encoder and decoder for a cursor's value, whose type is that of `start`."""
        return self.form(entry, type_of_cursor(start))

    def stored(self, form: StepValue, value: object) -> tuple[bytes, Any]:
        """Encode a value. Return the bytes, and the value as later runs will decode it."""
        try:
            return form.stored(value)
        except SerializationError as error:
            self.die(str(error))  # a retry would only repeat the work

    def restored(self, entry: str, form: MemoValue) -> Any:
        """Decode an entry's value.

        If the value has the wrong type, the attempt fails but the job is not dead, as the next worker's code may
        differ.
        """
        data = self.entries[entry]
        if data.startswith(b"=") and (unset := self.entries.get(_unset_entry(entry, data))):
            data = with_unset(data, unset)
        try:
            return form.restored(data)
        except SerializationError as error:
            self.end(SerializationError(str(error)))

    # Plans that read and write the memo on the server, and the methods that run them

    def load(self) -> Plan[None]:
        """Read the memo, unless this run has done so already."""
        state = self._state
        if state.token is None:
            token, state.asked_at = self._token, time.monotonic()
            state.standing, entries, state.last_write = yield from memo.load(
                self.queue, self.id, token, self._claimed.payload, state.age_ms
            )
            self.entries.update(entries | self.entries)
            state.names.update(entry for entry in entries if not entry.startswith(memo.OWN_PREFIX))
            state.own_bytes = sum(_own_bytes(entry, data) for entry, data in entries.items())
            state.token = token

    def ask(self, entry: str | None = None) -> Plan[None]:
        """Refresh the run's status (lease, cancel request, stopping worker) from the server, if `must_ask` says so."""
        if self.must_ask(entry):
            asked_at = time.monotonic()
            self._note_standing((yield memo.check(self.queue, self.id, self._token, self._state.last_write)), asked_at)

    def write(self, entry: str, data: bytes, children: int = 0) -> Plan[bytes]:
        """Record an entry and return its stored value. If the entry already existed, return the earlier value."""
        state, max_bytes, asked_at = self._state, MAX_MEMO_PAYLOADS * self.mq.max_payload, time.monotonic()
        if entry.startswith("cursor:") and self._may_have_run_elsewhere():
            self.end(RELEASED)
        own_bytes = state.own_bytes + _own_bytes(entry, data) - _own_bytes(entry, self.entries.get(entry, b""))
        took_ms = state.age_ms - state.running[entry] if entry in state.running else None
        try:
            recorded: memo.Recorded = yield memo.put(
                self.queue,
                self.id,
                self._token,
                entry,
                data,
                max_bytes=max_bytes + own_bytes,
                children=children,
                took_ms=took_ms,
                after=state.last_write,
            )
        except StateError:
            if state.death is None:
                self.die(f"{words(entry)} takes the job's values over {max_bytes:,} bytes: keep large data elsewhere")
            return data  # the job is dead and cleaning up, so let it continue without recording
        state.own_bytes = own_bytes
        state.note_write(entry, recorded)
        self._note_standing(recorded.standing, asked_at)
        if recorded.was_there and (first := (yield memo.get(self.queue, self.id, entry))) is not None:
            data = first
        self.entries[entry] = data
        return data

    def keep(self, entry: str, form: StepValue, value: object) -> Plan[Any]:
        """Record a step's value, and return it as later runs will decode it."""
        data, restored = self.stored(form, value)
        if entry not in self._state.names:
            # The job is dead, and this cleanup step exceeds `MAX_MEMO_NAMES`, so its value is not recorded.
            return restored
        data, unset = split_unset(data)
        if unset:  # write this first, so that no run finds the value without it
            yield from self.write(_unset_entry(entry, data), unset)
        recorded = yield from self.write(entry, data)
        return restored if recorded is data else self.restored(entry, form)

    def _note_standing(self, standing: memo.Standing, asked_at: float) -> None:
        if asked_at >= self._state.asked_at:
            self._state.standing, self._state.asked_at = standing, asked_at

    def run(self, plan: Callable[..., Plan[T]], *args: object) -> T:
        """Run a plan, loading the memo first if needed. Retries during an outage, so a finished step isn't lost."""
        while True:
            token = self._token
            try:
                if self._state.token is None:
                    with self._state.loading:
                        self.mq.run(self.load())
                return self.mq.run(plan(*args))
            except EchoMQError as error:
                self._end_unless_temporary(error, token)
            time.sleep(_RETRY_S)

    async def arun(self, plan: Callable[..., Plan[T]], *args: object) -> T:
        """Async version of `run`."""
        while True:
            token = self._token
            try:
                if self._state.token is None:
                    async with self._state.aloading:
                        await self.mq.arun(self.load())
                return await self.mq.arun(plan(*args))
            except EchoMQError as error:
                self._end_unless_temporary(error, token)
            await asyncio.sleep(_RETRY_S)

    def _end_unless_temporary(self, error: EchoMQError, token: int) -> None:
        if isinstance(error, StaleTokenError):
            if token == self._token:
                if is_lost_write(error):
                    _log.warning(
                        "job %s will start again, because the server has lost records of this run, as in a failover",
                        self.id,
                    )
                self.end(RELEASED)
        elif not (is_outage(error) or isinstance(error, OverloadedError)):
            self.end(error)
        self._check_not_ended()


def _unset_entry(entry: str, data: bytes) -> str:
    """Return the name of the entry that lists the unset fields of a step's value (see `split_unset`).

    The name depends on the value, because a run may die between the two writes, and the next may get another value.
    """
    return f"{memo.OWN_PREFIX}unset:{sha256(entry.encode() + data).hexdigest()[:32]}"


def _own_bytes(entry: str, data: bytes) -> int:
    """Return how many of an entry's bytes are EchoMQ's own, and so don't count towards the memo's size limit."""
    return len(data) if entry.startswith(memo.OWN_PREFIX) else unset_bytes(data)


def _task_or_thread() -> int:
    return id(_current_task() or threading.current_thread())


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
