"""Makes one call of a batch function in this process, in a task or a thread.

`batch_halving.py` decides which jobs are in the call. Like a job's run, each call has its own arguments, contexts,
cancel token, timeout, dependencies and framework scopes.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from echomq.app.errors import EnvelopeError
from echomq.app.jobs.batch import call_with_items
from echomq.app.jobs.job_context import in_call, start_clocks, time_out_call
from echomq.app.jobs.middleware import Layer
from echomq.app.payload.encoding import decode_body
from echomq.helpers.text import counted
from echomq.runtime.active_jobs import ActiveJob, set_started
from echomq.runtime.cancellation import RunToken, current
from echomq.runtime.consumer import abandoned_tasks
from echomq.runtime.outcomes import RELEASED, Outcome
from echomq.worker.execution import django_health_checks, timeouts
from echomq.worker.execution.batch_halving import Answers, Member
from echomq.worker.execution.child_results import ChildResults
from echomq.worker.execution.framework_scopes import batch_call_layers
from echomq.worker.execution.host import Host
from echomq.worker.execution.job_run import Run
from echomq.worker.execution.middleware_runner import MiddlewareRunner
from echomq.worker.execution.start_rules import StartRules

log: Final = logging.getLogger("echomq.worker")


class LocalCalls:
    """The `Caller` that runs batch functions in this process. `layers` is the app's middleware."""

    def __init__(self, host: Host, rules: StartRules, layers: list[Layer]) -> None:
        self._host = host
        self._rules = rules
        self._layers = layers

    async def run(
        self,
        run: Run,
        active: ActiveJob | None,
        child_results: ChildResults | None,
        args: tuple[object, ...],
        kwargs: dict[str, object],
    ) -> Outcome:
        """Run one job of a batch function, as a coroutine that waits for the call that processes its item.

        The job's middleware runs around that wait. The timeout applies to each call, not to the wait.
        """
        host, member = self._host, Member(run, current.get(None), run.timeout_ms, child_results)
        run.timeout_ms, run.call = None, (args, kwargs)
        context = middleware = None
        if self._layers or host.layers:
            django_health_checks.check_other_threads()  # the async hooks of all batches query in one thread
            context, layers = run.context(member.token), [*host.lifespan.sentry_layers, *self._layers, *host.layers]
            middleware = MiddlewareRunner(context, layers, {}, {}, host.side_threads)
        elif active is None:  # for a job that a worker has claimed, `current_job()` creates the context on demand
            context = run.context(member.token)
        try:
            outcome = await run.run_async(active, context, middleware, host.batches.join, (member, self), {})
        finally:
            member.note_reported()
        return member.refusal or outcome

    def prepare(self, member: Member) -> Outcome | None:
        """See `Caller`."""
        if member.was_called:
            try:
                member.run = _with_fresh_arguments(member.run, member.child_results)
            except (EnvelopeError, MemoryError) as error:
                log.warning(
                    "handing back job %s, because its arguments could not be decoded again: %s",
                    member.run.claimed.id,
                    error,
                )
                return RELEASED
        return self._rules.check_again(member.run, member.token, was_called=member.was_called)

    def can_interrupt(self, member: Member) -> bool:
        """See `Caller`."""
        return member.run.job.is_coroutine

    async def call(self, members: list[Member], token: RunToken) -> Answers:
        """See `Caller`."""
        for member in members:
            set_started(member.token, has_started=True)
        return await _Call(self._host, members, token).make()


def _with_fresh_arguments(run: Run, child_results: ChildResults | None) -> Run:
    """Return a copy of a run with its arguments as they were sent. An earlier call may have changed them.

    They therefore also lack what a `before` hook has changed in `job.args`.
    """
    job, envelope = run.job, run.as_sent()
    if envelope.codec is not None and (codec := job.mq.codecs.get(envelope.codec)) is not None:
        envelope = decode_body(envelope, codec)
    sent = (envelope.args, envelope.kwargs, envelope.unset) if child_results is None else child_results.as_read()
    return replace(run, envelope=envelope, call=job.arguments.decode_arguments(*sent))


class _Call:
    def __init__(self, host: Host, members: list[Member], token: RunToken) -> None:
        self._host = host
        self._token = token
        self._job = job = members[0].run.job
        self._timeout_ms = members[0].timeout_ms
        self._contexts = contexts = tuple([member.run.context(member.token) for member in members])
        self._function = partial(call_with_items, job, contexts)
        calls: list[Any] = [member.run.call for member in members]
        (_, *other_args), self._kwargs = calls[0]
        self._args = [args[0] for args, _ in calls], *other_args
        layers, values = batch_call_layers() + host.lifespan.layers, host.lifespan.values
        self._scope = MiddlewareRunner(contexts[0], layers, job.arguments.needs, values, host.side_threads)

    async def make(self) -> Answers:
        start_clocks(self._contexts, self._timeout_ms)
        current.set(self._token)
        task: asyncio.Task[Any] = asyncio.create_task(
            self._call_async() if self._job.is_coroutine else self._host.batch_threads.run(self._call_plain)
        )
        limit_s = None if self._timeout_ms is None or self._host.is_job_process else self._timeout_ms / 1_000
        try:
            await asyncio.wait([task], timeout=limit_s)
            if self._token.granted_ms:  # `take_over_from_thread` has extended the timeout
                await asyncio.wait([task], timeout=self._token.granted_ms / 1_000)
        except asyncio.CancelledError:
            await self._interrupt(task)
            raise
        if task.done():
            return task.exception() or task.result()
        return await self._time_out_coroutine(task) if self._job.is_coroutine else self._time_out_thread(task)

    async def _call_async(self) -> object:
        try:
            with in_call(self._contexts):
                answers = await self._scope.call(self._function, self._args, self._kwargs)
        except BaseException as error:  # noqa: BLE001  (a SystemExit is the call's failure too)
            return await self._scope.leave(None, error) or error
        return await self._scope.leave(answers, None) or answers

    def _call_plain(self) -> object:
        self._host.in_threads.add(self)
        try:
            with in_call(self._contexts):
                answers = self._scope.call_in_thread(self._function, self._args, self._kwargs, self._token)
        except BaseException as error:  # noqa: BLE001  (a SystemExit is the call's failure too)
            return self._scope.leave_in_thread(None, error) or error
        else:
            return self._scope.leave_in_thread(answers, None) or answers
        finally:
            self._host.in_threads.discard(self)

    async def _interrupt(self, task: asyncio.Task[Any]) -> None:
        """Cancel the call's coroutine, and abandon it if it ignores the cancellation."""
        if not self._token.interrupt_awaited():
            task.cancel()
        abandoned_tasks.add(task)
        await asyncio.wait([task], timeout=abandoned_tasks.UNWIND_S)

    async def _time_out_coroutine(self, task: asyncio.Task[Any]) -> Answers:
        await self._interrupt(task)
        ended: Answers = task.result() if task.done() else asyncio.CancelledError()
        if not isinstance(ended, BaseException):
            return ended  # as in any job, a coroutine may catch the cancellation and return at once
        time_out_call(self._contexts, self._token)
        return timeouts.coroutine_error(self._contexts[0], ended)

    def _time_out_thread(self, task: asyncio.Task[Any]) -> TimeoutError:
        time_out_call(self._contexts, self._token)
        timed_out, name = self._host.batches.timed_out, self._job.name

        def returned(_: object) -> None:
            timed_out.count -= 1

        timed_out.count += 1
        task.add_done_callback(returned)
        abandoned_tasks.keep_alive(task)
        running = counted(timed_out.count, "such call is", "such calls are")
        log.error(
            "a call of %s goes on past its time, in a thread that nothing can stop; %s still running after timing out",
            name,
            running,
        )
        if timed_out.hold_every_slot:
            log.error(
                "the worker will claim no jobs for batch functions until a timed-out call returns or the process is "
                "restarted"
            )
        return TimeoutError(f"not done after {self._timeout_ms} ms; {timeouts.STILL_IN_THREAD}")
