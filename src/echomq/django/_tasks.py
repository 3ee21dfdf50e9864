"""The class that `@task` builds, and the job that stands for each task."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, Final

from echomq.app.jobs.job_function import JobFunction
from echomq.django._app import OPTIONS, mq
from echomq.django._framework import TASK_CLASSES, InvalidTask, TaskResultMismatch, base
from echomq.django._runs import job_function
from echomq.identity.errors import EchoMQError

if TYPE_CHECKING:
    _Base = base.Task[..., Any]
else:
    _Base = base.Task

_ASKS_FOR_RETRIES: Final = ("max_attempts", "backoff", "retry_on")


@dataclass(frozen=True, slots=True, kw_only=True)
class Task(_Base):
    """Django's task, with the options of `@mq.job` for which Django has no word of its own.

    They are not compared, or a list among them would make the task unhashable.
    """

    aliases: Any = field(default=None, compare=False, repr=False)
    backoff: Any = field(default=None, compare=False, repr=False)
    discard_on: Any = field(default=None, compare=False, repr=False)
    expires: Any = field(default=None, compare=False, repr=False)
    keep_info: Any = field(default=None, compare=False, repr=False)
    lane: Any = field(default=None, compare=False, repr=False)
    max_attempts: Any = field(default=None, compare=False, repr=False)
    meta: Any = field(default=None, compare=False, repr=False)
    on_dead: Any = field(default=None, compare=False, repr=False)
    on_failure: Any = field(default=None, compare=False, repr=False)
    on_success: Any = field(default=None, compare=False, repr=False)
    process: Any = field(default=None, compare=False, repr=False)
    result_ttl: Any = field(default=None, compare=False, repr=False)
    retry_on: Any = field(default=None, compare=False, repr=False)
    schedule: Any = field(default=None, compare=False, repr=False)
    timeout: Any = field(default=None, compare=False, repr=False)

    def get_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Like Django's, with an exception that the backport knows too."""
        return self._checked(self.get_backend().get_result(result_id))

    async def aget_result(self, result_id: str) -> base.TaskResult[..., Any]:
        """Async version of `get_result`."""
        return self._checked(await self.get_backend().aget_result(result_id))

    def _checked(self, result: base.TaskResult[..., Any]) -> base.TaskResult[..., Any]:
        if result.task.func != self.func:
            raise TaskResultMismatch(f"{result.id} is a result of {result.task.module_path}, not of {self.module_path}")
        return result


_JOB_OPTIONS: Final = tuple(each.name for each in fields(Task)[len(fields(base.Task)) :])
_tasks: Final[dict[str, base.Task[..., Any]]] = {}


def job_of(task: base.Task[..., Any], sender: type) -> JobFunction[..., Any]:
    """Return the task's job, which is registered the first time. Raises `InvalidTask` if it cannot be one."""
    name = task.module_path
    if (known := _tasks.get(name)) is None or known.func is not task.func:
        options = {word: _plain(value) for word in _JOB_OPTIONS if (value := getattr(task, word, None)) is not None}
        if all(options.get(word) is None and OPTIONS.app.get(word) is None for word in _ASKS_FOR_RETRIES):
            options["max_attempts"] = 1
        options |= {"name": name, "queue": task.queue_name, "priority": int(task.priority) or None}
        try:
            mq.job(**options)(job_function(task, sender))
        except EchoMQError as error:
            raise InvalidTask(f"{name}: {error}") from None
        _tasks[name] = task
    return mq.jobs[name]


def task_named(name: str | None) -> base.Task[..., Any] | None:
    """Return the task that has, or once had, this name."""
    job = mq.names.get(name or "")
    return None if job is None else _tasks.get(job.name)


def _plain(value: Any) -> Any:
    """A task that is given as a callback goes by its name."""
    return value.module_path if isinstance(value, TASK_CLASSES) else value
