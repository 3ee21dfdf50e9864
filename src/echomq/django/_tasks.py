"""The task class that `@task` creates, and the registration of each task as an EchoMQ job."""

from __future__ import annotations

from dataclasses import field, make_dataclass
from typing import TYPE_CHECKING, Any, Final

from echomq.app.did_you_mean import with_keyword_advice
from echomq.app.jobs.decorator_options import JobOptionsDict
from echomq.app.jobs.job_function import JobFunction
from echomq.app.migration_hints import IN_DJANGO_CALLS
from echomq.django._app import OPTIONS, mq
from echomq.django._framework import TASK_CLASSES, InvalidTask, TaskResultMismatch, base
from echomq.django._results import META, choices_of
from echomq.django._runs import job_function
from echomq.identity.errors import EchoMQError

_JOB_OPTIONS: Final = tuple(
    word for word in JobOptionsDict.__annotations__ if word not in ("name", "queue", "priority")
)
"""The options of `@mq.job` that have no equivalent in Django's `Task`."""
_ASKS_FOR_RETRIES: Final = ("max_attempts", "backoff", "retry_on")

if TYPE_CHECKING:
    _WithOptions = base.Task[..., Any]
else:
    _WithOptions = make_dataclass(
        "_WithOptions",
        # Exclude the options from comparison, since a list value would make the task unhashable.
        [(word, Any, field(default=None, compare=False, repr=False)) for word in _JOB_OPTIONS],
        bases=(base.Task,),
        frozen=True,
        slots=True,
        kw_only=True,
    )
    _WithOptions.__init__ = with_keyword_advice(_WithOptions.__init__)


class Task(_WithOptions):
    """Django's task, which also takes the options of `@mq.job`."""

    __slots__ = ()

    def get_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Like Django's `get_result`, but raises a `TaskResultMismatch` that is also the backport's exception."""
        return self._checked(self.get_backend().get_result(result_id))

    async def aget_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Async version of `get_result`."""
        return self._checked(await self.get_backend().aget_result(result_id))

    def _checked(self, result: base.TaskResult[..., Any]) -> base.TaskResult[..., Any]:
        if result.task.func != self.func:
            received = result.task.module_path
            raise TaskResultMismatch(
                f"Task does not match: {result.id} belongs to {received}, not to {self.module_path}"
            )
        return result


_tasks: Final[dict[str, base.Task[..., Any]]] = {}


def job_of(task: base.Task[..., Any]) -> JobFunction[..., Any]:
    """Return the task's job function, registering it on first use. Raises `InvalidTask` if that fails."""
    name = task.module_path
    if (known := _tasks.get(name)) is None or known.func is not task.func:
        words = _JOB_OPTIONS if isinstance(task, Task) else ()  # another backend's options may mean something else
        options = {word: _plain(getattr(task, word)) for word in words}
        if all(options.get(word) is None and OPTIONS.app.get(word) is None for word in _ASKS_FOR_RETRIES):
            options["max_attempts"] = 1
        queue = None if task.queue_name == "default" == mq.own_default_queue else task.queue_name  # for `names_queue`
        options |= {"name": name, "queue": queue, "priority": int(task.priority) or None}
        try:
            job = mq.job(**options)(job_function(task, options.get("lane_by")))
        except EchoMQError as error:
            raise InvalidTask(f"{name}: {error}") from None
        job.arguments.option_advice = IN_DJANGO_CALLS
        _tasks[name] = task
    return mq.jobs[name]


def meta_of(task: base.Task[..., Any]) -> dict[str, object] | None:
    """Return the `meta` to send a task with, or None if the job function's default `meta` is enough."""
    declared = _tasks[task.module_path]
    # If the task was declared for another backend, always send its priority and `run_after`, because its defaults may
    # be different in the worker.
    if not isinstance(declared, Task):
        return {META: choices_of(task)}
    if task.run_after is None and task.priority == declared.priority:
        return None
    return {**(getattr(declared, "meta", None) or {}), META: choices_of(task)}


def task_named(name: str | None) -> base.Task[..., Any] | None:
    """Return the task with this current or former name, or None."""
    job = mq.names.get(name or "")
    return None if job is None else _tasks.get(job.name)


def _plain(value: Any) -> Any:
    """Return an option's value, replacing a task (given as a callback) with its job name."""
    return value.module_path if isinstance(value, TASK_CLASSES) else value
