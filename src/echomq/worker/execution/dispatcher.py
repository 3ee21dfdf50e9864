"""Finds a claimed job's function, asks whether the job may start, and chooses where it runs.

Add new reasons not to start a job to `start_rules.py`. A new way to run jobs needs one module, and one branch here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from echomq.app.app import App
from echomq.app.errors import EnvelopeError
from echomq.app.jobs.decorator_options import NO_CALLBACKS
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import Envelope, decode, decode_body, name_in
from echomq.app.payload.signature import MismatchError
from echomq.app.payload.user_codecs import missing
from echomq.protocol.replies import Claimed
from echomq.runtime.active_jobs import ActiveJob, set_started
from echomq.runtime.cancellation import CancelToken, current
from echomq.runtime.consumer.handler_runner import InThread
from echomq.runtime.outcomes import Outcome
from echomq.worker.execution.batch_calls import LocalCalls
from echomq.worker.execution.callback_jobs import CallbackFactory
from echomq.worker.execution.child_results import CallArguments, ChildResults
from echomq.worker.execution.claim_warnings import ClaimWarnings
from echomq.worker.execution.host import Host
from echomq.worker.execution.job_run import Run, ThreadRun
from echomq.worker.execution.lapsed_jobs import ALONE_FROM
from echomq.worker.execution.middleware_runner import MiddlewareRunner
from echomq.worker.execution.process_runs import ProcessRuns
from echomq.worker.execution.start_rules import StartRules
from echomq.worker.execution.unknown_jobs import import_on_demand

Work: TypeAlias = Outcome | InThread | Awaitable[Outcome | InThread]


class Dispatcher:
    """Turns an app's claimed jobs into work for a host. `route` is called on the loop and never blocks it."""

    def __init__(self, mq: App, host: Host) -> None:
        self._jobs = mq.names
        self._layers = mq.middleware_stack.around  # not a copy: a startup hook may add middleware
        self._host = host
        self._rules = StartRules(mq, host)
        self._batch_calls = LocalCalls(host, self._rules, self._layers)
        self._processes = None if host.pool is None else ProcessRuns(host.pool, self._rules, host.batches)
        self._started = 0
        self._warnings = ClaimWarnings()
        self._expects_codec = mq.codecs.first is not None and not host.is_job_process
        self.callback_factory: Final = CallbackFactory(mq, host.server_ms, forwards=host.has_server)

    @property
    def runs_started(self) -> int:
        """The number of runs started, excluding jobs that were postponed or marked dead without running."""
        return self._started + (0 if self._processes is None else self._processes.started)

    def route(self, queue: str, claimed: Claimed) -> Work:
        """Return the work to await or run in a thread, or an outcome if the job cannot run."""
        token = current.get(None)
        active = token if isinstance(token, ActiveJob) and token.job is claimed else None
        if active is not None:
            active.has_started = False  # the consumer assumes that routing starts a job, but the job may wait first
        try:
            envelope = decode(claimed.payload)
        except (EnvelopeError, MemoryError) as error:
            return self._rules.refuse_undecoded(claimed, error)
        if envelope.forward is not None:
            return self.callback_factory.forward(claimed, envelope)
        if (job := self._jobs.get(envelope.job) or self._import_job(envelope.job)) is None:
            return self._rules.refuse_unknown(queue, claimed, envelope)

        run = self._new_run(queue, claimed, job, envelope)
        if self._has_start_rules(run, token):
            if refusal := self._check_start_rules(run, token):
                return refusal
            if (job.defaults.process or claimed.stalled >= ALONE_FROM) and self._processes is not None:
                return self._processes.run(run, token)
        return self._run_in_this_process(run, token, active)

    def route_in_thread(self, queue: str, claimed: Claimed) -> InThread | None:
        """Like `route`, in the thread of a sprint. Return None, or raise, unless the job is a plain call."""
        envelope = decode(claimed.payload)
        job = self._jobs.get(envelope.job)
        if job is None or job.is_coroutine or job.defaults.batching is not None:
            return None
        if envelope.forward is not None or envelope.codec is not None or envelope.takes is not None:
            return None
        run = self._new_run(queue, claimed, job, envelope)
        active: Any = current.get()
        if self._has_start_rules(run, active) or (job.arguments.needs and self._host.lifespan.lacks(job)):
            return None
        decoded = job.arguments.decode_arguments(envelope.args, envelope.kwargs, envelope.unset)
        return self._run_in_this_process(run, active, active, decoded)  # type: ignore[return-value]  # it is plain

    def _new_run(self, queue: str, claimed: Claimed, job: JobFunction[..., Any], envelope: Envelope) -> Run:
        host, defaults = self._host, job.defaults
        sent_callback = envelope.on_success or envelope.on_failure or envelope.send_on_dead
        has_callbacks = (defaults.callbacks is not NO_CALLBACKS or sent_callback) and not host.is_job_process
        return Run(
            claimed,
            job,
            envelope if envelope.job == job.name else replace(envelope, job=job.name),  # resolve an alias
            0.0,  # the start time, which is set when the run begins
            queue=queue,
            worker=host.worker,
            lifespan_state=host.lifespan.state,
            timeout_ms=envelope.timeout_ms or defaults.timeout_ms,
            callback_factory=self.callback_factory if has_callbacks else None,
        )

    def _has_start_rules(self, run: Run, token: CancelToken | None) -> object:
        """Return a true value if the job may have to wait, move to a process or cause a warning. Most jobs don't."""
        envelope, defaults = run.envelope, run.job.defaults
        return (
            envelope.slot_ms is not None
            or envelope.expires_ms is not None
            or envelope.during
            or defaults.during
            or defaults.process
            or run.claimed.stalled
            or self._expects_codec
            or self._host.lifespan.is_lost
            or (run.claimed.group is not None and self._rules.check_lane(run, token))
        )

    def _check_start_rules(self, run: Run, token: CancelToken | None) -> Work | None:
        """Return what happens to the job instead, if it must not start now."""
        envelope, rules = run.envelope, self._rules
        if self._expects_codec and envelope.codec is None:
            self._warnings.note_no_codec(run.job.name, run.claimed)
        # Don't warn that a worker's first job is late: it was waiting for the worker to start, not behind a backlog.
        if envelope.slot_ms is not None and self.runs_started and not self._host.is_job_process:
            self._warnings.note_scheduled_run(run.job.name, run.claimed, run.queue)
        refusal = rules.check_time(run, token) or rules.check_lifespan() or rules.check_lane(run, token)
        return refusal or (rules.check_turn(run, token) if run.claimed.stalled else None)

    def route_in_batch_queue(self, turns: asyncio.Semaphore, queue: str, claimed: Claimed) -> Work:
        """Like `route`, for a job from a queue of batch functions.

        The worker claims many jobs of such a queue at once. Jobs that are not batch items, such as callbacks, must
        first acquire the `turns` semaphore, which limits how many of them run at once.
        """
        job = self._jobs.get(name_in(claimed.payload, len(claimed.payload)) or "")
        if job is not None and job.defaults.batching is not None:
            return self.route(queue, claimed)

        async def in_turn() -> Outcome | InThread:
            async with turns:
                work = self.route(queue, claimed)
                return work if isinstance(work, Outcome | InThread) else await work

        set_started(current.get(None), has_started=False)
        return in_turn()

    def _run_in_this_process(
        self, run: Run, token: CancelToken | None, active: ActiveJob | None, decoded: CallArguments | None = None
    ) -> Work:
        """Decode the job's arguments, unless that is done, and run it here: in a batch, a task or a thread."""
        job, envelope, host = run.job, run.envelope, self._host
        try:
            if envelope.codec is not None:
                if (codec := job.mq.codecs.get(envelope.codec)) is None:
                    return self._rules.decline(run.queue, run.claimed, job.name, missing(envelope.codec, job.mq.codecs))
                run.envelope = envelope = decode_body(envelope, codec)
            child_results = (
                None
                if envelope.takes is None
                else ChildResults(run.queue, run.claimed, job, envelope, self._rules.decline)
            )
            args, kwargs = (
                ((), {})
                if child_results
                else decoded or job.arguments.decode_arguments(envelope.args, envelope.kwargs, envelope.unset)
            )
        except MismatchError as error:
            return self._rules.decline(run.queue, run.claimed, job.name, str(error))
        except (EnvelopeError, MemoryError) as error:
            return self._rules.refuse_undecoded(run.claimed, error, envelope)
        needs, lifespan = job.arguments.needs, host.lifespan
        if needs and lifespan.lacks(job):
            return self._build_dependencies_and_run(run, token, active)

        self._started += 1
        run.begin(active)
        if job.defaults.batching is not None and host.batches.collects(run):
            join = partial(self._batch_calls.run, run, active, child_results)
            return join(args, kwargs) if child_results is None else child_results.run_async(join)
        context = middleware = None
        if needs or self._layers or lifespan.layers or host.layers:
            context, layers = run.context(token), [*lifespan.layers, *self._layers, *host.layers]
            # A test's host has a layer that keeps errors, for the test and its debugger.
            middleware = MiddlewareRunner(
                context, layers, needs, lifespan.values, host.side_threads, frees_variables=not host.layers
            )
        elif run.timeout_ms is not None or active is None:
            # Only a job with a timeout or without a claim needs its context now. For other jobs, `current_job()`
            # creates the context on demand.
            context = run.context(token)
        if job.is_coroutine:
            if child_results is None:
                return run.run_async(active, context, middleware, job.function, args, kwargs)
            return child_results.run_async(partial(run.run_async, active, context, middleware, job.function))
        thread_run = ThreadRun(run, active, context or run.context(token), middleware)
        if host.interruptible is not None and job.defaults.cleanup_ms is not None and token is not None:
            thread_run.function = host.interruptible(job.function, token, job.defaults)
        # Pass on the context variables, as `asyncio.to_thread` does. `partial` is faster than a lambda here.
        in_context: Callable[..., object] = copy_context().run
        call: Callable[..., object] = partial(in_context, self._call_in_thread, thread_run, args, kwargs, child_results)
        return InThread(call, None if host.is_job_process else run.timeout_ms, thread_run.timed_out)

    async def _build_dependencies_and_run(
        self, run: Run, token: CancelToken | None, active: ActiveJob | None
    ) -> Outcome | InThread:
        """Build the job's missing worker-scoped dependencies before its timeout starts, then run the job."""
        error = await self._host.lifespan.provide(run.job)
        if released := self._rules.check_lifespan():
            return released
        if error is not None:
            self._started += 1
            run.begin(active)
            return run.failed(error)
        run.envelope = run.as_sent()  # a model's validators may have mutated the arguments
        refusal = self._rules.check_time(run, token) or self._rules.check_lane(run, token)
        work = refusal or self._run_in_this_process(run, token, active)
        return work if isinstance(work, Outcome | InThread) else await work

    def _call_in_thread(
        self, run: ThreadRun, args: tuple[object, ...], kwargs: dict[str, object], child_results: ChildResults | None
    ) -> object:
        if self._host.lifespan.is_lost and (refusal := self._rules.check_lifespan()):
            return refusal  # the job was waiting for a thread
        self._host.in_threads.add(run)
        try:
            if child_results is None:
                return run.run_in_thread(args, kwargs)
            return child_results.run_in_thread(run.run_in_thread)
        finally:
            self._host.in_threads.discard(run)

    def _import_job(self, name: str) -> JobFunction[..., Any] | None:
        import_on_demand(name)
        return self._jobs.get(name)
