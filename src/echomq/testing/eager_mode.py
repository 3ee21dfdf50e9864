"""`mq.eager()`: runs each job as soon as it is enqueued, without a server (docs/testing.md)."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from types import TracebackType
from typing import Any, Final, NoReturn, Self, TypeVar, cast
lazy from multiprocessing import parent_process

from echomq.app.app import App
from echomq.app.client.loop_thread import LoopThread
from echomq.app.client.planned import Planned
from echomq.app.client.send_options import SendOptions
from echomq.app.errors import EagerError, failure_of, split_traceback
from echomq.app.inspect.error_parts import headline
from echomq.app.inspect.jobs import AttemptInfo, JobInfo, StepInfo, with_arguments, with_result
from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.middleware import Layer
from echomq.app.jobs.resuming.step_writes import in_callers_blocks
from echomq.app.jobs.retry_snooze_discard import Suspended
from echomq.app.payload import encoding
from echomq.app.redirects import EAGER_IN_CHILD
from echomq.helpers.callables import is_awaitable
from echomq.identity.id_format import unix_ms
from echomq.identity.minter import mint, wall_clock_ms
from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.composition import one
from echomq.protocol.errors import (
    CHILD_FAILED,
    StateError,
    is_withdrawal,
    stems_from_cancellation,
    stems_from_withdrawal,
)
from echomq.protocol.keys import keys
from echomq.protocol.replies import Admission, Claimed, State
from echomq.protocol.validation import MAX_SPAN_MS, flag, payload_of
from echomq.protocol.verbs.admin import Cancellation
from echomq.protocol.verbs.admission import Admitted, Throttle
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.protocol.verbs.flows import Node, OnDeath
from echomq.protocol.verbs.lanes import lane_id
from echomq.protocol.verbs.memo import FIELD_PREFIX
from echomq.protocol.verbs.results import JobStatus
from echomq.protocol.views.handle_view import progress_value
from echomq.runtime.consumer.handler_runner import InThread
from echomq.runtime.outcomes import DONE, Bury, Done, Outcome, Retry, Waiting, is_last_attempt
from echomq.testing.clock import Clock
from echomq.testing.drain import Drained, DrainOptions
from echomq.testing.enqueued import Enqueued, read_payload
from echomq.testing.mode import Trial
from echomq.testing.sent_options import by_name
from echomq.times.milliseconds import instant, utc_datetime
from echomq.wire.calls import run_plan_blocking
from echomq.worker.execution import django_connections, django_scope
from echomq.worker.execution.callback_jobs import AppCallback
from echomq.worker.execution.dispatcher import Dispatcher
from echomq.worker.execution.host import Host
from echomq.worker.execution.lifespan import Lifespan
from echomq.worker.execution.side_threads import ExecutorThreads

T = TypeVar("T")

_SNOOZED: Final = JobStatus(State.SCHEDULED)
_WAITING: Final = JobStatus(State.AWAITING_CHILDREN)


@dataclass(slots=True)
class EagerJob:
    """An enqueued job and its current status."""

    id: str
    queue: str
    payload: bytes
    lane_id: str | None
    claims: int = 0
    failures: int = 0
    ending: JobStatus = field(default_factory=lambda: JobStatus(State.ACTIVE))
    progress: str | None = None
    progress_is_number: bool = False
    log: list[str] = field(default_factory=list[str])
    memo: dict[str, tuple[int, bytes]] = field(default_factory=dict[str, tuple[int, bytes]])
    """The time and the value of each memo entry, oldest first."""
    result: bytes | None = None
    """The job's encoded return value, even if the job keeps no result."""
    children: Sequence[EagerJob] = ()
    parents: int = 0
    may_fail: bool = False
    started: datetime | None = None
    finished: datetime | None = None
    """When the job's latest run finished. `started` refers to the same run."""
    failed_attempts: tuple[AttemptInfo, ...] = ()

    def children_reply(self, call: Call[Any]) -> Reply:
        """Build the server's reply to a scan of the children's results, or of the dead children's errors."""
        if call.verb == "flow processed":
            found = [
                (child.id, _copy_of(child.result, child.parents)) for child in self.children if child.result is not None
            ]
        else:
            found = [(child.id, child.ending.error.encode()) for child in self.children if child.result is None]
        return [b"0", [word for child, value in found for word in (child.encode(), value)]]

    def failed_child(self) -> EagerJob | None:
        """Return a dead child that makes this job fail (one without `may_fail`), if any."""
        return next((child for child in self.children if child.ending.state is State.DEAD and not child.may_fail), None)

    def cancel(self, reason: str) -> None:
        self.ending = JobStatus(State.DEAD, error=reason, failures=self.failures)

    def record(self, entry: str, value: bytes) -> None:
        self.memo.pop(entry, None)
        self.memo[entry] = wall_clock_ms(), value

    def steps(self) -> tuple[StepInfo, ...]:
        parts = ((entry.partition(":"), at_ms) for entry, (at_ms, _) in self.memo.items())
        return tuple(StepInfo(name, kind, instant(at_ms)) for (kind, _, name), at_ms in parts)

    def memo_reply(self, call: Call[Any]) -> Reply:
        """Build the reply that the server's memo scripts would give to a run that is never interrupted."""
        run_status: Reply = [MAX_SPAN_MS, 0, b""]
        if call.verb == "memo load":
            fields: Reply = [(FIELD_PREFIX + entry).encode() for entry in self.memo]
            return [run_status, b"", fields, [b"%d %b" % time_and_value for time_and_value in self.memo.values()]]
        if call.verb == "memo put":
            entry, value, max_bytes = cast("tuple[str, bytes, int]", call.args[2:5])
            if len(value) + sum(len(stored) for other, (_, stored) in self.memo.items() if other != entry) > max_bytes:
                raise StateError("memo is full", reply="EMQSTATE memo is full")
            self.record(entry, value)
            return [run_status, 0, 0, 0]
        return run_status

    def claimed(self) -> Claimed:
        self.claims, self.started = self.claims + 1, datetime.now(UTC)
        return Claimed(self.id, self.payload, self.claims, self.failures, 0, self.lane_id)


_nested_loop: Final = ContextVar["tuple[Eager, LoopThread]"]("echomq stand-in")
"""The event loop for jobs that an async job enqueues with a blocking call, which blocks that job's own loop.

Any jobs that those jobs enqueue use this loop too.
"""


class Eager(Trial):
    """Runs each job as soon as it is enqueued: `with mq.eager():`, or `async with`.

    `enqueue` runs a plain function in the caller's thread and a coroutine on a private loop. If that coroutine blocks
    the loop by calling `enqueue` itself, another loop is used. `aenqueue` awaits a coroutine on the caller's loop and
    runs a plain function in a thread.

    Delays from `at`, `after` and retries are skipped, and so is a `sleep`, after which the function starts again. A job
    that snoozes stays `SCHEDULED` forever. Callbacks run right after their job, and parents after their children.
    Startup hooks, lifespans and worker-scoped dependencies start on entry: on the caller's loop with `async with`,
    otherwise on the private one. A lane's limits and timed pauses are ignored.
    """

    def __init__(self, mq: App, *, raise_errors: bool = False) -> None:
        super().__init__(mq)
        self._raise_errors = flag("raise_errors", raise_errors)
        self._loop = LoopThread()
        self._lifespan = Lifespan(in_callers_scope=True)
        self._raised: dict[str, BaseException] = {}
        self._host = Host(
            lifespan=self._lifespan,
            layers=(Layer(error=self._record_error),),
            has_server=False,
            side_threads=ExecutorThreads(),
        )
        self._dispatcher = Dispatcher(mq, self._host)
        self._jobs: dict[str, EagerJob] = {}
        self._sent: list[Enqueued] = []
        self._throttles: dict[tuple[str, str, str], tuple[str, float]] = {}
        """Maps (queue, job name, throttle key) to the id of the key's holder, and the time when the throttle ends."""
        self._own_ids: dict[str, str] = {}
        """Maps the server key of each own id to the job's id."""
        self._on_callers_loop = False
        self._pid = os.getpid()

    # The methods behind `mq.clock`, `mq.enqueued()` and `mq.drain()`

    @property
    def clock(self) -> Clock:
        """Raises `EagerError`: eager mode has no clock."""
        raise _no_server("mq.clock")

    def ahead_ms(self) -> int:
        """Return 0: eager mode has no clock."""
        return 0

    def enqueued(self) -> list[Enqueued]:
        """Return every job enqueued in this block, in order, even though they have all run."""
        return list(self._sent)

    async def aenqueued(self) -> list[Enqueued]:
        """Async version of `enqueued`."""
        return self.enqueued()

    async def drain(self, how: DrainOptions) -> Drained:  # noqa: ARG002  (there is nothing to do)
        """Report the number of snoozed jobs. Everything else has already run."""
        return Drained(scheduled=sum(job.ending is _SNOOZED for job in self._jobs.values()))

    # Methods that the client calls in place of the server

    def admit(self, queue: str, payload: bytes, options: SendOptions) -> Admitted:
        """Run a job and report it as admitted, whatever its outcome."""
        if duplicate := self._duplicate(queue, payload, options):
            return duplicate
        job = self._add(queue, payload, options)
        with self._unblocked_loop() as loop:
            self._run(job, loop)
        return self._admitted(job)

    async def aadmit(self, queue: str, payload: bytes, options: SendOptions) -> Admitted:
        """Async version of `admit`."""
        if duplicate := self._duplicate(queue, payload, options):
            return duplicate
        job = self._add(queue, payload, options)
        # Use a task, so that context variables set by the job do not leak to the caller.
        await asyncio.create_task(self._arun(job))
        return self._admitted(job)

    def internal_admit_flow(self, tops: Sequence[Planned], nodes: Sequence[Node]) -> Admitted:
        """Run a flow's jobs one after another, children first."""
        if duplicate := self._duplicate(nodes[0].queue, tops[0].payload, tops[0].job.options):
            return duplicate
        with self._unblocked_loop() as loop:
            for job in self._flow(tops, nodes):
                self._run(job, loop)
        return self._admitted(*(self._jobs[node.id] for node in nodes))

    async def internal_aadmit_flow(self, tops: Sequence[Planned], nodes: Sequence[Node]) -> Admitted:
        """Async version of `internal_admit_flow`."""
        if duplicate := self._duplicate(nodes[0].queue, tops[0].payload, tops[0].job.options):
            return duplicate
        for job in self._flow(tops, nodes):
            await asyncio.create_task(self._arun(job))
        return self._admitted(*(self._jobs[node.id] for node in nodes))

    def ending(self, job_id: str) -> JobStatus:
        """Return a job's status."""
        job = self._jobs.get(job_id)
        return JobStatus(State.ABSENT) if job is None else job.ending

    def info(self, queue: str, job_id: str, *, decode: bool = False) -> JobInfo:
        """Describe a job. Its `worker` is always None in eager mode."""
        if (job := self._jobs.get(job_id)) is None:
            return JobInfo(job_id, queue, State.ABSENT)
        call, result = encoding.decode(job.payload), job.ending.result
        sent = next(enqueued for enqueued in reversed(self._sent) if enqueued.id == job.id)
        info = JobInfo(
            job.id,
            job.queue,
            job.ending.state,
            call.job,
            args=None if call.codec else tuple(call.args),
            kwargs=None if call.codec else call.kwargs,
            meta=call.meta or {},
            lane=sent.lane,
            enqueued=instant(unix_ms(job.id)),
            started=job.started,
            finished=job.finished if job.ending.is_final else None,
            progress=progress_value(job.progress, number=job.progress_is_number),
            error=job.ending.error or None,
            attempts=job.claims,
            attempt=job.failures + (job.ending.state in (State.ACTIVE, State.COMPLETED)),
            failures=job.failures,
            stalled=0,
            failed_attempts=job.failed_attempts,
            own_id=call.own_id,
            priority=sent.options.get("priority", 0),
            steps=job.steps(),
            cause=headline(job.ending.error) or None,
        )
        info = with_arguments(info, job.payload, self.mq.codecs if decode else None)
        return info if result is None else with_result(info, result, self.mq.return_value_of(call.job).value)

    def answer(self, work: Call[T] | Plan[T]) -> T:
        """Answer a call as a server would. Raises `EagerError` if that takes a real server."""
        plan = one(work) if isinstance(work, Call) else work
        return run_plan_blocking(plan, self._reply_to, lambda calls: [self._reply_to(call) for call in calls])

    def refuse(self, what: str) -> NoReturn:
        """Raise `EagerError` for a feature that needs a server."""
        raise _no_server(what)

    def _reply_to(self, call: Call[Any]) -> Any:  # noqa: C901  (a case for each verb)
        job = self._jobs.get(call.subject)
        match call.verb:
            case "own id":
                return self._if_known(self._own_ids.get(call.keys[0]))
            case "job payload":
                return b"" if job is None else job.payload
            case "job state" if job is not None and job.ending.result is not None:
                return State.COMPLETED
            case "state" | "job state":
                return State.ABSENT if job is None else job.ending.state
            case "job progress" if job is not None and not job.ending.is_final:
                return progress_value(job.progress, number=job.progress_is_number)
            case "read progress" | "job progress":
                return None if job is None or job.ending.is_final else job.progress
            case "progress" if job is not None:
                job.progress, job.progress_is_number = _text(call.args[0]), bool(call.args[3:])
                return True
            case "add log" if job is not None:
                job.log.append(_text(call.args[0]))
                return len(job.log)
            case "memo load" | "memo put" | "memo check" if job is not None:
                return call.decode(job.memo_reply(call))
            case "flow processed" | "flow unsuccessful" if job is not None:
                return call.decode(job.children_reply(call))
            case "flow expired":
                return b"0", ()
            case "memo fields":  # this call looks for gathered children, which don't exist in eager mode
                return ()
            case "pause lane for" | "job position":
                return None
            case "cancel job" if job is not None and job.ending.state is State.DEAD:
                if not is_withdrawal(error := job.ending.error):
                    job.cancel(f"{_text(call.args[1])}, after {error}")
                return Cancellation.DEAD
            case "cancel job":
                if job is None or job.ending is not _SNOOZED:
                    return Cancellation.GONE
                job.cancel(_text(call.args[1]))
                return Cancellation.DEAD
            case _:
                raise _no_server(f"the operation {call.verb!r}")

    # Methods that run jobs

    def _flow(self, tops: Sequence[Planned], nodes: Sequence[Node]) -> Iterator[EagerJob]:
        """Add a flow, and yield each of its jobs when it is ready to run.

        A job that dies because a child failed is not yielded. Its `on_dead` callback, if any, is yielded instead.
        """
        in_order: list[tuple[EagerJob, Planned]] = []
        shared: dict[int, Sequence[EagerJob]] = {}

        def add(planned: Planned, node: Node) -> EagerJob:
            children = [add(*pair) for pair in zip(planned.job.children, node.children, strict=True)]
            job = self._add(node.queue, planned.payload, planned.job.options, node.id)
            job.children = children or shared.get(planned.shares, ())
            for child in job.children:
                child.parents += 1
            if planned.shares:
                shared[planned.shares] = job.children
            job.ending, job.may_fail = _WAITING, planned.on_death is OnDeath.IGNORE
            in_order.append((job, planned))
            return job

        for pair in zip(tops, nodes, strict=True):
            add(*pair)
        for job, planned in in_order:
            if failed_child := job.failed_child():
                error = f"{CHILD_FAILED.format(failed_child.id)}{failed_child.ending.error}"
                job.ending = JobStatus(State.DEAD, error=error)
                yield from self._add_callbacks(self._on_dead_callback(job))
            elif all(child.ending.is_final for child in job.children):
                job.payload = planned.job.options.with_expiry(job.payload, wall_clock_ms())
                job.ending = JobStatus(State.ACTIVE)
                yield job

    def _duplicate(self, queue: str, payload: bytes, options: SendOptions) -> Admitted | None:
        """Return the reply if an existing job makes this send a duplicate: by id, by own id or by a throttle."""
        if holder := self._if_known(options.id) or self._throttled_by(queue, payload, options):
            return Admitted(Admission.DUPLICATE, holder)
        own = None if options.own_id is None else self._if_known(self._own_ids.get(keys(queue).own_id(options.own_id)))
        if own is None or stems_from_withdrawal(self._jobs[own].ending.error):
            return None
        name = _name_in(self._jobs[own].payload)
        if options.replaces and name in (_name_in(payload), *options.aliases):
            return None
        return Admitted(Admission.DUPLICATE, own, name)

    def _if_known(self, job_id: str | None) -> str | None:
        job = self._jobs.get(job_id or "")
        return job.id if job and (job.ending.state is not State.ABSENT or job.ending.result is not None) else None

    def _throttled_by(self, queue: str, payload: bytes, options: SendOptions) -> str | None:
        """Return the id of the job whose throttle drops this send, if any.

        A throttle with `replace` never does: it only delays the job, and eager mode skips delays.
        """
        key = options.key
        if not isinstance(key, Throttle) or key.replace:
            return None
        holder, until = self._throttles.get((queue, _name_in(payload), key.key), (None, 0.0))
        return holder if time.monotonic() < until else None

    def _add(self, queue: str, payload: bytes, options: SendOptions, job_id: str | None = None) -> EagerJob:
        if (name := _name_in(payload)) in self.mq.internal_remotes and name not in self.mq.names:
            raise _no_server(f"the remote job {name!r}")
        if os.getpid() != self._pid and self.mq.backend.test is self and parent_process() is not None:
            raise EagerError(EAGER_IN_CHILD)  # the test would not see the job. Django's option `eager` is no test
        job = EagerJob(job_id or options.id or mint(), queue, payload, options.lane and lane_id(options.lane))
        if options.own_id is not None:
            key_name = keys(queue).own_id(options.own_id)
            if (replaced := self._jobs.get(self._own_ids.get(key_name, ""))) and replaced.ending is _SNOOZED:
                replaced.cancel(f"cancelled: replaced by {job.id}")
            self._own_ids[key_name] = job.id
        self._jobs[job.id] = job
        if isinstance(key := options.key, Throttle):
            self._throttles[queue, name, key.key] = job.id, time.monotonic() + key.window_ms / 1_000
        self._sent.append(_record(self.mq, job, options))
        return job

    @contextmanager
    def _unblocked_loop(self) -> Generator[LoopThread]:
        """Yield the private loop, or a new one if the caller is running on it and would block it."""
        eager, loop = _nested_loop.get((self, self._loop))
        if eager is not self:
            loop = self._loop
        if not loop.is_current_thread:
            yield loop
            return
        other = LoopThread()
        token = _nested_loop.set((self, other))
        try:
            yield other
        finally:
            _nested_loop.reset(token)
            other.close()

    def _run(self, job: EagerJob, loop: LoopThread) -> None:
        again = True
        while again:
            with in_callers_blocks(django_connections.initialized_connections()):
                routed = loop.run(self._route(job, _await_for_blocked_sender))
            if isinstance(routed, InThread):
                routed = routed.run()
                if is_awaitable(routed):
                    routed = loop.run(_await_for_blocked_sender(routed))
            again, callbacks = self._settle(job, routed)
            for callback in self._add_callbacks(*callbacks):
                self._run(callback, loop)
                self._raise_if_dead(callback)

    async def _arun(self, job: EagerJob) -> None:
        again = True
        while again:
            routed = await self._route(job, lambda work: work)
            if isinstance(routed, InThread):
                routed = await asyncio.to_thread(routed.run)
                if is_awaitable(routed):
                    routed = await routed
            again, callbacks = self._settle(job, routed)
            for callback in self._add_callbacks(*callbacks):
                await asyncio.create_task(self._arun(callback))
                self._raise_if_dead(callback)

    async def _route(self, job: EagerJob, awaited: Callable[[Awaitable[object]], Awaitable[object]]) -> object:
        routed = self._dispatcher.route(job.queue, job.claimed())
        return await awaited(routed) if is_awaitable(routed) else routed

    def _settle(self, job: EagerJob, value: object) -> tuple[bool, list[Callback | None]]:
        """Record the outcome. Return whether to retry, and the callbacks to run."""
        outcome = value if isinstance(value, Outcome) else DONE
        raised = self._raised.get(job.id)
        if raised is not None and not isinstance(raised, Exception | SystemExit):
            raise raised  # an exception such as KeyboardInterrupt should stop the test, not fail the job
        job.finished = datetime.now(UTC)
        if isinstance(outcome, Retry | Bury) and outcome.error_class:
            error, _ = split_traceback(outcome.error)
            job.failed_attempts += (AttemptInfo(job.started, job.finished, None, error, outcome.error_class),)
        match outcome:
            case Done(result, ttl_ms, then):
                job.result = payload_of(result)
                job.ending = JobStatus(State.ABSENT, job.result if ttl_ms else None)
                return False, [then]
            case Retry(error, _, max_attempts, then, at_death):
                is_last = is_last_attempt(job.failures, max_attempts)
                job.failures += 1
                if not is_last:
                    return True, [then]
                job.ending = JobStatus(State.DEAD, error=error, failures=job.failures)
                return False, [then, at_death]
            case Waiting(entry=entry):
                kind = entry.partition(":")[0]
                if kind != "sleep":
                    job.ending = _SNOOZED
                    self.refuse("receive" if kind == "signal" else kind)
                job.record(entry, b"")
                return True, []
            case Bury(error, at_death):
                job.ending = JobStatus(State.DEAD, error=error, failures=job.failures)
                return False, [at_death or self._on_dead_callback(job)]
            case _:
                job.ending = _SNOOZED
                return False, []

    def _on_dead_callback(self, job: EagerJob) -> Callback | None:
        """Return the `on_dead` callback of a job that has died outside a run, as `mark_dead` would owe it."""
        if stems_from_cancellation(job.ending.error):
            return None
        owed = OwedCallback(b"", job.id, job.claims, job.failures, 0, wall_clock_ms(), job.ending.error, job.payload)
        return self._dispatcher.callback_factory.for_owed(job.queue, owed)

    def _add_callbacks(self, *callbacks: Callback | None) -> Iterator[EagerJob]:
        for callback in callbacks:
            if isinstance(callback, AppCallback):
                queue, payload, options = callback.job.queue, payload_of(callback.payload), callback.job.options
                if not self._duplicate(queue, payload, options):
                    yield self._add(queue, payload, options, callback.id)

    def _admitted(self, *ended: EagerJob) -> Admitted:
        for job in ended:
            self._raise_if_dead(job)
        return Admitted(Admission.ADMITTED, ended[0].id)

    def _raise_if_dead(self, job: EagerJob) -> None:
        while failed_child := job.failed_child():
            job = failed_child
        raised = self._raised.pop(job.id, None)
        if self._raise_errors and job.ending.state is State.DEAD:
            name = read_payload(self.mq, job.payload)[0]
            reason, failures = job.ending.error, job.ending.failures
            raise raised or failure_of(job.id, name, job.queue, reason=reason, failures=failures, stalled=0)

    async def _record_error(self, job: JobContext, error: BaseException) -> None:
        # A cancellation either reaches the caller by itself, or ends at a middleware's cancel scope.
        if not (isinstance(error, Suspended) or job.internal_is_interruption(type(error))):
            self._raised[job.id] = error

    # Methods that enter and leave eager mode

    def _open(self) -> None:
        self._use_backend(replace(self.mq.backend, test=self, eager=self))
        self._lifespan.find_frameworks()
        if self._prepare_lifespan() and not self._on_callers_loop:
            try:
                self._loop.run(self._lifespan.start(self.mq.lifespan_hooks))
            except BaseException:
                self._close()
                raise

    def _close(self) -> None:
        try:
            if not self._on_callers_loop and self._prepare_lifespan():
                self._loop.run(self._lifespan.stop())
        finally:
            self._restore_backend()
            self._host.side_threads.close()
            self._loop.close()

    def _prepare_lifespan(self) -> bool:
        for job in self.mq.jobs.values():
            self._lifespan.require(job.arguments.needs.values())
        return bool(self.mq.lifespan_hooks or self._lifespan.is_needed)

    async def __aenter__(self) -> Self:
        self._on_callers_loop = True
        self._open()
        try:
            self._prepare_lifespan()
            await self._lifespan.start(self.mq.lifespan_hooks)
        except BaseException:
            self._close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self._lifespan.stop()
        finally:
            self._close()


def _no_server(what: str) -> EagerError:
    return EagerError(
        f"{what} needs a server, but mq.eager() has none and runs each job as soon as it is sent; use mq.testing() "
        "instead"
    )


async def _await_for_blocked_sender(work: Awaitable[object]) -> object:
    """Await an async job that was enqueued with a blocking call.

    The job runs outside the sender's thread, so under Django it needs its own URL prefix and database connections.
    """
    if not django_connections.is_set_up():
        return await work
    django_scope.set_script_prefix()
    async with django_connections.in_task():
        return await work


def _record(mq: App, job: EagerJob, options: SendOptions) -> Enqueued:
    name, args, kwargs, meta = read_payload(mq, job.payload)
    timed = options.when.is_given
    run_at = utc_datetime(options.when.expected_ms(wall_clock_ms())) if timed else None
    state = State.SCHEDULED if timed else State.PENDING
    return Enqueued(
        job.id,
        name,
        args,
        kwargs,
        job.queue,
        lane=options.lane,
        run_at=run_at,
        meta=meta,
        state=state,
        options=by_name(options),
    )


def _name_in(payload: bytes) -> str:
    return encoding.name_in(payload, len(payload)) or ""


def _text(arg: object) -> str:
    return str(arg, "utf-8") if isinstance(arg, bytes) else str(arg)


def _copy_of(result: bytes, parents: int) -> bytes:
    """Return what each parent gets of a child's result, as `shared_result` in `tell_parent.lua` does."""
    if parents == 1 or len(result) * parents <= 64 * 1024 * 1024:
        return result
    why = b"!because it is %d bytes for each of %d jobs, and at most 64 MiB are allowed in all: "
    return why % (len(result), parents) + b"store it elsewhere and return its id"
