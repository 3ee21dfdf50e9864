"""Serializes a `TaskResult` as JSON, so that a task's `enqueue` can be recorded as a step (protocol §15)."""

from __future__ import annotations

import sys
from datetime import datetime
from typing import Any, Final

from echomq.app.errors import ResultError, SerializationError
from echomq.app.jobs.resuming.step_values import NamedType
from echomq.django._framework import RESULT_CLASSES, TASK_CLASSES, base
from echomq.django._modules import import_module_of
from echomq.django._results import NotKept, TaskResult, changed, choices_of, update, with_choices
from echomq.django._tasks import task_named

_TIMES: Final = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")
_PLAIN: Final = ("id", "args", "kwargs", "backend", "worker_ids")


def _to_json(result: Any) -> dict[str, Any]:
    task = result.task
    return {
        **{name: getattr(result, name) for name in _PLAIN},
        **{name: (when := getattr(result, name)) and when.isoformat() for name in _TIMES},
        "task": {"path": task.module_path, "queue_name": task.queue_name, **choices_of(task)},
        "status": str(result.status),
        "errors": [[error.exception_class_path, error.traceback] for error in result.errors],
        **_return_fields(result),
    }


def _return_fields(result: Any) -> dict[str, Any]:
    try:
        return {"return_value": result.return_value if result.status == "SUCCESSFUL" else None}
    except ResultError as error:
        return {"return_value": None, "result_error": str(error)}  # earlier releases need the first field


def _find_task(path: str) -> Any:
    """Find a task by its stored dotted path. This imports a module only if it belongs to an installed app."""
    import_module_of(path)
    module, _, name = path.rpartition(".")
    # Look the task up in the module's `__dict__` and check it with `type()`. getattr() and isinstance() would run the
    # code of lazy modules and objects.
    task = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if not issubclass(type(task), TASK_CLASSES):
        raise SerializationError(
            f"a recorded step names {path!r:.200}, which is not a task of an installed app: "
            "add its module to `imports` in the backend's OPTIONS"
        )
    return task


def _from_json(stored: dict[str, Any]) -> base.TaskResult[..., Any]:
    sent = stored["task"]
    task = task_named(sent["path"]) or _find_task(sent["path"])
    fields = {name: stored[name] for name in _PLAIN}
    fields |= {name: stored[name] and datetime.fromisoformat(stored[name]) for name in _TIMES}
    result = TaskResult(
        task=with_choices(changed(task, backend=stored["backend"], queue_name=sent["queue_name"]), sent),
        status=base.TaskResultStatus(stored["status"]),
        errors=[base.TaskError(exception_class_path=path, traceback=text) for path, text in stored["errors"]],
        **fields,
    )
    why = stored.get("result_error")
    update(result, _return_value=stored["return_value"] if why is None else NotKept(why))
    return result


TASK_RESULT: Final = NamedType("TaskResult", (*RESULT_CLASSES, TaskResult), _to_json, _from_json)
