"""One run's use of its job's memo (protocol §15): which names it has taken, when it must end, and the round trips.

Whatever talks to the server is a plan that is safe to repeat, which `Memo.run` and `Memo.arun` drive.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, NoReturn, TypeVar

from echomq.app.client.client import Client
from echomq.app.errors import SerializationError
from echomq.app.jobs.retry_snooze_discard import Cancelled, Discard, Suspended
from echomq.app.jobs.step_values import StepValue, type_of_cursor
from echomq.app.payload.memo_values import words
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.errors import OverloadedError, StaleTokenError, StateError
from echomq.protocol.limits import MAX_MEMO_NAMES, MAX_MEMO_PAYLOADS, MAX_STEP_NAME
from echomq.protocol.replies import Claimed
from echomq.protocol.validation import new_name
from echomq.protocol.verbs import memo
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.outcomes import RELEASED, Outcome, Waiting
from echomq.wire.outage import is_outage

T = TypeVar("T")

_log: Final = logging.getLogger("echomq.worker")

_FRESH_S: Final = 0.1
"""A step starts on the server's word if that is no older than this. So a frozen worker asks again when it thaws."""
_AGAIN_S: Final = 0.2

_inside: Final[ContextVar[frozenset[str]]] = ContextVar("echomq_steps", default=frozenset())
"""The steps whose functions have called the running code."""


class MemoState:
    """What all contexts of one run know of its memo. It refers to no `ActiveJob`, which refers to the run."""

    def __init__(self) -> None:
        self.entries: dict[str, bytes] = {}
        self.ending: Outcome | Exception | None = None
        """Once set, it decides how the run ends, whatever the job catches."""
        self.token: int | None = None
        """The token that the memo was loaded under."""
        self.standing = memo.Standing(0, False, "")
        self.asked_at = 0.0
        """When the call that gave the standing was made, in monotonic seconds."""
        self.taken: dict[str, frozenset[str]] = {}
        """The entries of this run, each with the steps that enclose it."""
        self.names = set[str]()
        """The entries that count towards the limit."""
        self.open = set[str]()
        self.running = set[str]()
        """The open steps whose functions have been called."""
        self.raised = set[str]()
        self.loading = threading.Lock()
        self.aloading = asyncio.Lock()

    def raise_if_ended(self) -> None:
        """Raise `Suspended` if the run has its ending. The job may have swallowed the first."""
        if self.ending is not None:
            raise Suspended

    def real_error(self, raised: BaseException) -> BaseException:
        """Return what the run ends with, given what its function has raised."""
        if self.ending is None:
            return raised
        if isinstance(self.ending, Exception):
            ending, self.ending = self.ending, RELEASED  # its traceback will refer to the run
            return ending.with_traceback(raised.__traceback__)
        if isinstance(raised, Suspended):
            return raised
        if isinstance(raised, Exception):
            _log.warning("a job raised an error on its way to a wait, which goes ahead", exc_info=raised)
        return Suspended()


class Memo:
    """A context's access to its run's memo. `active` is None in eager mode."""

    __slots__ = ("_active", "_claimed", "_state", "entries", "id", "mq", "queue")

    def __init__(self, mq: Client, queue: str, claimed: Claimed, active: ActiveJob | None, state: MemoState) -> None:
        self.mq, self.queue, self.id, self.entries = mq, queue, claimed.id, state.entries
        self._claimed, self._active, self._state = claimed, active, state

    @property
    def _token(self) -> int:
        """It changes if the job loses its lease and comes back to this worker while it still runs."""
        return (self._claimed if self._active is None else self._active.job).attempts

    # Ending the run

    def end(self, ending: Outcome | Exception) -> NoReturn:
        """Unwind the job. An exception is not raised in it, lest it be taken for the failure of a step."""
        if self._state.ending is None:
            self._state.ending = ending
        del ending  # it will get this traceback, and so refer to this frame
        raise Suspended

    def _check_not_ended(self) -> None:
        self._state.raise_if_ended()
        if (active := self._active) is not None:
            if active.lost or active.outcome is not None:
                self.end(RELEASED)
            if active.reason is not None:
                self.end(Cancelled(active.reason))
            if active.interrupted:
                self.end(RELEASED)

    def _was_elsewhere(self) -> bool:
        """Whether another worker may have got further with the job since the memo was loaded."""
        return self._state.token is not None and self._token > self._state.token + 1

    def check_holds_job(self) -> None:
        """End the run unless the job is surely still its own, and wanted."""
        state = self._state
        self._check_not_ended()
        if state.standing.cancel_reason:
            self.end(Cancelled(state.standing.cancel_reason))
        if self._was_elsewhere() or time.monotonic() >= state.asked_at + state.standing.lease_left_ms / 1_000:
            self.end(RELEASED)

    def check_may_go_on(self) -> None:
        """Like `check_holds_job`. Also leave a stopping worker, unless that would interrupt a step beside this one."""
        self.check_holds_job()
        if self._state.standing.is_stopping and self._state.running <= _inside.get():
            self.end(RELEASED)

    # Names

    def take(self, kind: str, name: str) -> str:
        """Reserve a name for this run, and return its entry."""
        self._check_not_ended()
        try:
            entry = f"{kind}:{new_name(f'the name of a {kind}', name, MAX_STEP_NAME)}"
        except InvalidInputError as error:
            self.end(Discard(str(error)))
        if entry in self._state.taken:
            advice = "receive it once" if kind == "signal" else f"give each its own name, as in f{name + ':{n}'!r}"
            self.end(Discard(f"{words(entry)} is used twice in one run: {advice}"))
        self._state.taken[entry] = _inside.get()
        return entry

    def check_room(self, entry: str) -> None:
        """Count a name towards the limit, before anything is done under it."""
        names = self._state.names
        if entry not in names and len(names) >= MAX_MEMO_NAMES:
            self.end(Discard(f"{words(entry)} is over the limit of {MAX_MEMO_NAMES:,} names: loop with a cursor"))
        names.add(entry)

    # Steps

    @contextmanager
    def open_step(self, name: str, function: object) -> Generator[str]:
        """Take a step's name. If the block raises, it is free again, and so are those taken inside the step."""
        state, entry = self._state, self.take("step", name)
        if not callable(function):
            self.end(Discard(f"{words(entry)} needs a function, not {type(function).__name__}: write step(name, f, x)"))
        state.open.add(entry)
        _inside.set((outside := _inside.get()) | {entry})
        try:
            yield entry
        except BaseException:
            for each, enclosing in list(state.taken.items()):
                if each == entry or entry in enclosing:
                    state.taken.pop(each, None)
            state.raised.add(entry)
            raise
        finally:
            _inside.set(outside)  # `reset` would raise for an abandoned coroutine, which ends in another context
            state.open.discard(entry)
            state.running.discard(entry)

    def must_ask(self, entry: str) -> bool:
        """Whether `ask` has anything to do."""
        state = self._state
        return state.token is None or (entry not in self.entries and time.monotonic() - state.asked_at > _FRESH_S)

    def starts(self, entry: str, form: StepValue) -> bool:
        """Return False for a step that is recorded. Otherwise count it as running, or end the run."""
        if entry in self.entries:
            return False
        self.check_may_go_on()
        self.check_room(entry)
        if why := form.why_never_stored():
            self.end(Discard(f"{words(entry)} has not run, since what it returns cannot be kept: {why}"))
        self._state.running.add(entry)
        return True

    # Waits

    def check_is_alone(self, entry: str) -> None:
        """A wait ends the whole run, so nothing else may be under way."""
        task = None if self._active is None else self._active.task
        if self._state.open or (task is not None and _current_task() not in (None, task)):
            self.end(Discard(f"{words(entry)} is inside or beside a step or task: wait in the job's own function"))
        self.check_room(entry)

    def wait(self, entry: str, delay_ms: int, at_ms: int | None = None) -> None:
        """Return if the wait is over, and otherwise begin it."""
        if entry not in self.entries:
            self.suspend(entry, delay_ms, at_ms)

    def suspend(self, entry: str, delay_ms: int, at_ms: int | None = None) -> NoReturn:
        """End the run, to go on when `entry` has come, after a span or at an instant."""
        self._check_not_ended()
        if self._was_elsewhere():
            self.end(RELEASED)
        for each in sorted(self._state.raised - self.entries.keys()):
            _log.warning(
                "%s: %s has raised, so it runs again after %s; catch the error inside the step to record it",
                *(self.id, words(each), words(entry)),
            )
        if at_ms is not None:
            delay_ms = max(0, at_ms - self.mq.backend.server_clock.now_ms())
        self.end(Waiting(delay_ms, entry=entry, at_ms=at_ms))

    # Values

    def form(self, entry: str, annotation: Any) -> StepValue:
        """Return how an entry's value is stored."""
        return StepValue(words(entry), annotation, self.mq)

    def cursor_form(self, entry: str, start: object) -> StepValue:
        """Like `form`, for a cursor."""
        return self.form(entry, type_of_cursor(start))

    def restored(self, entry: str, form: StepValue) -> Any:
        """Return an entry's value. If it does not fit, the attempt fails: the next worker may have other code."""
        try:
            return form.restored(self.entries[entry])
        except SerializationError as error:
            self.end(SerializationError(str(error)))

    # Plans

    def load(self) -> Plan[None]:
        """Read the memo, once a run."""
        state = self._state
        if state.token is None:
            token, state.asked_at = self._token, time.monotonic()
            state.standing, entries = yield from memo.load(self.queue, self.id, token, self._claimed.payload)
            self.entries.update(entries | self.entries)
            state.names.update(entry for entry in entries if not entry.startswith("sent:"))
            state.token = token

    def ask(self, entry: str) -> Plan[None]:
        """Renew the run's standing, unless it is fresh or `entry` is recorded."""
        if self.must_ask(entry):
            asked_at = time.monotonic()
            self._heard((yield memo.check(self.queue, self.id, self._token)), asked_at)

    def write(self, entry: str, data: bytes, children: int = 0) -> Plan[bytes]:
        """Record an entry, and return the value that counts."""
        most, asked_at = MAX_MEMO_PAYLOADS * self.mq.max_payload, time.monotonic()
        try:
            standing, was_there = yield memo.put(
                self.queue, self.id, self._token, entry, data, max_bytes=most, children=children
            )
        except StateError:
            self.end(Discard(f"{words(entry)} takes the job's values over {most:,} bytes: keep large data elsewhere"))
        self._heard(standing, asked_at)
        if was_there and (first := (yield memo.get(self.queue, self.id, entry))) is not None:
            data = first
        self.entries[entry] = data
        return data

    def keep(self, entry: str, form: StepValue, value: object) -> Plan[Any]:
        """Record a value, and return it as every later run will see it."""
        if entry.startswith("cursor:") and (self._state.ending is not None or self._was_elsewhere()):
            self.end(RELEASED)
        try:
            data, restored = form.stored(value)
        except SerializationError as error:
            self.end(Discard(str(error)))  # a retry would only repeat the work
        return restored if (yield from self.write(entry, data)) is data else self.restored(entry, form)

    def _heard(self, standing: memo.Standing, asked_at: float) -> None:
        if asked_at >= self._state.asked_at:
            self._state.standing, self._state.asked_at = standing, asked_at

    def run(self, plan: Callable[..., Plan[T]], *args: object) -> T:
        """Run a plan, after `load`. An outage is waited out: what a step has done is worth keeping."""
        while True:
            token = self._token
            try:
                if self._state.token is None:
                    with self._state.loading:
                        self.mq.run(self.load())
                return self.mq.run(plan(*args))
            except EchoMQError as error:
                self._end_unless_temporary(error, token)
            time.sleep(_AGAIN_S)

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
            await asyncio.sleep(_AGAIN_S)

    def _end_unless_temporary(self, error: EchoMQError, token: int) -> None:
        if isinstance(error, StaleTokenError):
            if token == self._token:
                self.end(RELEASED)
        elif not (is_outage(error) or isinstance(error, OverloadedError)):
            self.end(error)
        self._check_not_ended()


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
