"""The job function of a task: it gives the task its context, and sends `task_started` and `task_finished`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from traceback import format_exception
from typing import Any

from django.utils import timezone

from echomq.app.inspect.jobs import AttemptInfo, JobInfo
from echomq.app.jobs.job_context import JobContext, current_job
from echomq.app.payload.depends import signature_of
from echomq.django._app import mq
from echomq.django._framework import base, signals
from echomq.django._results import as_json, result_of, update
from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import State


class _Run:
    """One attempt, as Django's result."""

    def __init__(
        self,
        task: base.Task[..., Any],
        job: JobContext,
        args: tuple[object, ...],
        kwargs: dict[str, object],
        earlier: tuple[AttemptInfo, ...] | None,
    ) -> None:
        info = JobInfo(
            job.id,
            job.queue,
            State.ACTIVE,
            args=args,
            kwargs=kwargs,
            enqueued=job.enqueued,
            started=datetime.now(UTC),
            worker=job.worker,
            failures=job.failures,
            failed_attempts=earlier,
        )
        self._job = job
        self.result = result_of(task, info)
        self.args = (base.TaskContext(task_result=self.result), *args) if task.takes_context else args

    def returned(self, value: object) -> object:
        """Note the task's success, and return what to store."""
        if self._job.cancelled and (deadline := self._job.deadline) is not None and deadline <= datetime.now(UTC):
            raise TimeoutError(f"not done after {self._job.limit_ms} ms")  # the worker has failed this attempt
        value = as_json(value)
        update(self.result, status=base.TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
        return value

    def raised(self, error: BaseException) -> None:
        """Note the task's failure, unless it will run again."""
        if not self._job.will_retry(error):
            path, text = f"{type(error).__module__}.{type(error).__qualname__}", "".join(format_exception(error))
            self.result.errors.append(base.TaskError(exception_class_path=path, traceback=text))
            update(self.result, status=base.TaskResultStatus.FAILED, finished_at=timezone.now())


def job_function(task: base.Task[..., Any], sender: type) -> Callable[..., Any]:
    """Return a function that runs the task. It has the task's name and parameters, without their annotations."""
    function = (_async_function if inspect.iscoroutinefunction(task.func) else _plain_function)(task, sender)
    for name in ("__module__", "__name__", "__qualname__", "__doc__"):
        setattr(function, name, getattr(task.func, name))
    function.__annotations__ = {}
    if not hasattr(task.func, "__wrapped__"):  # a decorator may take other arguments than its function
        parameters = list(signature_of(task.func).parameters.values())[1 if task.takes_context else 0 :]
        bare = [each.replace(annotation=each.empty) for each in parameters]
        vars(function)["__signature__"] = inspect.Signature(bare)
    return function


def _plain_function(task: base.Task[..., Any], sender: type) -> Callable[..., object]:
    def send(name: str, run: _Run) -> None:
        for signal in signals(name):
            signal.send_robust(sender, task_result=run.result)

    def run_task(*args: object, **kwargs: object) -> object:
        job, earlier = current_job(), None
        if job.failures:
            with suppress(EchoMQError):  # the task can do without
                earlier = mq.handle(job.id, queue=job.queue).info().failed_attempts
        run = _Run(task, job, args, kwargs, earlier)
        send("task_started", run)
        try:
            value = run.returned(task.func(*run.args, **kwargs))
        except BaseException as error:
            run.raised(error)
            if run.result.is_finished:
                send("task_finished", run)  # in this block, where Django's log finds the traceback
            raise
        send("task_finished", run)
        return value

    return run_task


def _async_function(task: base.Task[..., Any], sender: type) -> Callable[..., object]:
    async def send(name: str, run: _Run) -> None:
        for signal in signals(name):
            await signal.asend_robust(sender, task_result=run.result)

    async def run_task(*args: object, **kwargs: object) -> object:
        job, earlier = current_job(), None
        if job.failures:
            with suppress(EchoMQError):
                earlier = (await mq.handle(job.id, queue=job.queue).ainfo()).failed_attempts
        run = _Run(task, job, args, kwargs, earlier)
        await send("task_started", run)
        try:
            value = run.returned(await task.func(*run.args, **kwargs))
        except BaseException as error:
            run.raised(error)
            if run.result.is_finished:
                await send("task_finished", run)
            raise
        await send("task_finished", run)
        return value

    return run_task
