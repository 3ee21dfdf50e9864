"""Wraps a Django task in a job function that passes its context and sends `task_started` and `task_finished`."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async
from django.utils import timezone
from msgspec import to_builtins

from echomq.app.inspect.jobs import AttemptInfo, JobInfo
from echomq.app.jobs.generators import collecting
from echomq.app.jobs.job_context import JobContext, check_return, current_job, ending_of
from echomq.app.jobs.retry_snooze_discard import Discard
from echomq.app.jobs.returned_values import afinished, finished
from echomq.app.payload.lazy_imports import signature_of
from echomq.app.payload.return_values import UnusableResult
from echomq.django._app import mq, sender_of_signals
from echomq.django._framework import base, has_receivers, signals
from echomq.django._results import as_sent, as_stored, for_signals, result_of, update
from echomq.helpers.callables import is_awaitable
from echomq.helpers.tracebacks import traceback_text
from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import State


class _Run:
    """One attempt of a task, tracked as a Django `TaskResult`."""

    def __init__(
        self,
        task: base.Task[..., Any],
        job: JobContext,
        args: tuple[object, ...],
        earlier: tuple[AttemptInfo, ...] | None,
    ) -> None:
        self._task, self._job, self._earlier = task, job, earlier
        # Copy the arguments, because the task may change them before its result is built. Django's `normalize_json`
        # would be much slower.
        self._args, self._kwargs = to_builtins(job.internal_run.arguments(), enc_hook=repr)
        self._started = datetime.now(UTC)
        self.args = (base.TaskContext(task_result=self.result), *args) if task.takes_context else args

    @cached_property
    def result(self) -> base.TaskResult[..., Any]:
        """The `TaskResult`, which is built only for a signal or a task's context."""
        job = self._job
        info = JobInfo(
            job.id,
            job.queue,
            State.ACTIVE,
            args=self._args,
            kwargs=self._kwargs,
            meta=dict(job.meta),
            enqueued=job.enqueued,
            started=self._started,
            worker=job.worker,
            failures=job.failures,
            failed_attempts=self._earlier,
        )
        return result_of(as_sent(self._task, info), info)

    def send(self, name: str) -> None:
        """Send the named Django signal. Exceptions from receivers are logged, not raised."""
        for signal in signals(name):
            signal.send_robust(sender_of_signals(), task_result=for_signals(self.result))

    def returned(self, value: object) -> object:
        """Check that the task may succeed, and return the value to store as its result."""
        check_return(self._job)
        if type(value) is UnusableResult:  # the task has resumed from a cursor, and lacks its first items
            return value
        try:
            return as_stored(value)
        except Exception as error:
            # If the return value can't be stored, fail the job for good. The task has done its work, and a retry would
            # only repeat it.
            if self._job.will_retry(error):
                raise Discard(f"the task's return value cannot be stored: {error}") from error
            raise

    def record_success(self, value: object) -> bool:
        """Record that the task succeeded, and return whether to send `task_finished`."""
        is_received = has_receivers("task_finished")
        if is_received or "result" in vars(self):  # the task or a receiver of `task_started` may have kept the result
            status = base.TaskResultStatus.SUCCESSFUL
            update(self.result, status=status, finished_at=timezone.now(), _return_value=value)
        return is_received

    def has_failed(self, error: BaseException) -> bool:
        """Record the task's failure and return True, or return False if the task will be retried."""
        # Imported late, because a program that only sends jobs does not need the runtime.
        from echomq.runtime.error_text import class_path

        error = ending_of(self._job) or self._job.internal_attempt_error(error)
        if self._job.will_retry(error):
            return False
        path, text = class_path(self._job.internal_timeout() or error), traceback_text(error, error.__traceback__)
        self.result.errors.append(base.TaskError(exception_class_path=path, traceback=text))
        update(self.result, status=base.TaskResultStatus.FAILED, finished_at=timezone.now())
        return True


def job_function(task: base.Task[..., Any], lane_by: str | None) -> Callable[..., Any]:
    """Return a job function that runs the task, with the task's name and parameters but no annotations.

    Without annotations, a task receives plain JSON. As a callback, it gets its `Success` or `Failure` as a dict.
    """
    function = (_async_function if inspect.iscoroutinefunction(collecting(task.func)) else _plain_function)(task)
    for name in ("__module__", "__name__", "__qualname__", "__doc__"):
        setattr(function, name, getattr(task.func, name))
    function.__annotations__ = {}
    # Give the job function the task's signature, so that arguments can be checked against it. Skip this for a decorated
    # task, since the decorator may accept different arguments than the function it wraps, unless `lane_by` needs the
    # signature.
    if lane_by is not None or not hasattr(task.func, "__wrapped__"):
        taker = inspect.unwrap(task.func, stop=lambda wrapper: lane_by in _own_parameters(wrapper))
        parameters = list(_own_parameters(taker).values())[1 if task.takes_context else 0 :]
        vars(function)["__signature__"] = inspect.Signature(parameters)
    return function


def _own_parameters(function: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    return signature_of(function, follow_wrapped=False).parameters


async def _awaited(work: Awaitable[object]) -> object:
    return await afinished(await work)


def _plain_function(task: base.Task[..., Any]) -> Callable[..., object]:
    def run_task(*args: object, **kwargs: object) -> object:
        job, earlier = current_job(), None
        if job.failures:
            with suppress(EchoMQError):  # run the task even if its failed attempts can't be read
                earlier = mq.handle(job.id, queue=job.queue).info().failed_attempts
        run = _Run(task, job, args, earlier)
        try:
            if has_receivers("task_started"):
                run.send("task_started")
            value = finished(task_function(*run.args, **kwargs))
            # A synchronous decorator can hide a coroutine function, so the result may be awaitable.
            value = run.returned(async_to_sync(_awaited)(value) if is_awaitable(value) else value)
        except BaseException as error:
            if run.has_failed(error):
                run.send("task_finished")  # inside `except`, so that Django logs the traceback
            raise
        if run.record_success(value):
            run.send("task_finished")
        return value

    task_function = collecting(task.func, run_task)
    return run_task


def _async_function(task: base.Task[..., Any]) -> Callable[..., object]:
    # Send signals through the synchronous method, because `Signal.asend` would lose a failed task's traceback.
    send = sync_to_async(_Run.send)

    async def run_task(*args: object, **kwargs: object) -> object:
        job, earlier = current_job(), None
        if job.failures:
            with suppress(EchoMQError):
                earlier = (await mq.handle(job.id, queue=job.queue).ainfo()).failed_attempts
        run = _Run(task, job, args, earlier)
        try:
            if has_receivers("task_started"):
                await send(run, "task_started")
            value = run.returned(await afinished(await task_function(*run.args, **kwargs)))
        except BaseException as error:
            if run.has_failed(error):
                await send(run, "task_finished")
            raise
        if run.record_success(value):
            await send(run, "task_finished")
        return value

    task_function = collecting(task.func, run_task)
    return run_task
