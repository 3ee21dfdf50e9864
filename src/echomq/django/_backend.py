"""The backend for `django.tasks` and its backport."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

from django.apps import apps
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.utils import timezone

from echomq.app.inspect.jobs import JobInfo
from echomq.app.jobs.job_function import Bound, TimedJob
from echomq.django._app import OPTIONS, mq
from echomq.django._framework import (
    INVALID_TASK_CLASSES,
    TASK_CLASSES,
    BaseTaskBackend,
    InvalidTask,
    TaskResultDoesNotExist,
    base,
    signals,
)
from echomq.django._outbox import add as add_to_outbox
from echomq.django._results import as_json, result_of, update
from echomq.django._settings import BACKEND, misconfigured, options_of
from echomq.django._tasks import Task, job_of, task_named
from echomq.identity.errors import IdError
from echomq.identity.minter import mint
from echomq.protocol.replies import State

P = ParamSpec("P")
R = TypeVar("R")


class Backend(BaseTaskBackend):
    """Sends Django's tasks as jobs of `echomq.django.mq`. Name it in `TASKS`; Django creates one for each thread."""

    task_class = Task
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._options = options_of(alias, params)
        if self._options.app != OPTIONS.app:
            raise misconfigured(
                alias,
                f"its OPTIONS are not those that the entry of {BACKEND!r} had when the process started, and from "
                "which echomq.django.mq is made; to use another server in a test, write `with mq.testing():`",
            )

    def validate_task(self, task: base.Task[..., Any]) -> None:
        """Check a task as Django does, and make it a job of the app. Raises `InvalidTask`."""
        try:
            super().validate_task(task)
        except INVALID_TASK_CLASSES as error:
            raise InvalidTask(*error.args) from None
        job_of(task, type(self))

    def enqueue(self, task: base.Task[P, R], args: Sequence[Any], kwargs: Mapping[str, Any]) -> base.TaskResult[P, R]:
        """Check the arguments and send the task: in an atomic block of the default database, after the commit."""
        self.validate_task(task)
        args, kwargs = as_json(args), as_json(kwargs)
        db, has_outbox = connections[DEFAULT_DB_ALIAS], self._options.outbox
        waits = self._options.enqueue_on_commit and db.in_atomic_block
        if waits and not db.settings_dict["AUTOCOMMIT"]:
            why = 'without AUTOCOMMIT, Django tells of no commit: turn it on, or set "enqueue_on_commit": False'
            raise misconfigured(self.alias, why)
        job_id = mint() if waits and not has_outbox else None
        call = self._call(task, job_id, args, kwargs)
        if has_outbox:
            job_id = add_to_outbox(db, call).id
        info = JobInfo(job_id or call.enqueue().id, call.queue, State.PENDING, args=tuple(args), kwargs=dict(kwargs))
        result = result_of(task, info)

        def after_commit() -> None:
            if not has_outbox:
                call.enqueue()
            self._announce(result)

        if waits:
            transaction.on_commit(after_commit)
        else:
            self._announce(result)
        return result

    def _call(
        self, task: base.Task[..., Any], job_id: str | None, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Bound[Any]:
        job = job_of(task, type(self)).options(queue=task.queue_name, priority=int(task.priority), id=job_id)
        timed: TimedJob[..., Any] = job
        if (when := task.run_after) is not None:
            timed = job.at(when if timezone.is_aware(when) else when.replace(tzinfo=timezone.get_default_timezone()))
        return timed.s(*args, **kwargs)

    def _announce(self, result: base.TaskResult[..., Any]) -> None:
        update(result, enqueued_at=timezone.now())
        for signal in signals("task_enqueued"):
            signal.send(type(self), task_result=result)

    def get_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Read a task's result from the server. Raises `TaskResultDoesNotExist`."""
        try:
            handle = mq.handle(result_id)
        except IdError:
            raise TaskResultDoesNotExist(result_id) from None
        info = handle.info(decode=True)
        if (task := task_named(info.name)) is None:
            raise TaskResultDoesNotExist(result_id)
        queues = (each for each in self.queues or [info.queue] if mq.queue_name(each) == info.queue)
        sent = task.using(priority=info.priority or 0, queue_name=next(queues, None), backend=self.alias)
        return result_of(sent, info)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:  # noqa: ARG002
        """Report that the app is not installed. Once it is, it has checks of its own."""
        if apps.is_installed("echomq.django"):
            return []
        why = f"TASKS[{self.alias!r}] uses EchoMQ, but without its app no worker finds the tasks."
        return [checks.Error(why, hint='Add "echomq.django" to INSTALLED_APPS.', id="echomq.E001")]


def adopt_tasks(names: Mapping[str, Any]) -> None:
    """Make jobs of a module's tasks that are for another backend, since `using(backend=...)` can send them here."""
    for each in tuple(names.values()):
        if issubclass(type(each), TASK_CLASSES):  # not isinstance(), which evaluates Django's lazy objects
            with suppress(InvalidTask):  # raised again if it is ever sent here
                job_of(each, Backend)
