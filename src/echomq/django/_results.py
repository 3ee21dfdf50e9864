"""Converts a `JobInfo` to Django's `TaskResult`."""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import fields
from datetime import datetime, timedelta
from typing import Any, Final, ParamSpec, TypeVar, cast

from django.conf import settings
from django.utils import timezone

from echomq.app.errors import ResultError, split_traceback
from echomq.app.inspect.jobs import AttemptInfo, JobInfo
from echomq.app.payload.extra_types import is_lazy_text
from echomq.django._app import ALIAS, mq
from echomq.django._framework import base, normalize_json
from echomq.protocol.errors import is_cancellation
from echomq.protocol.replies import State

P = ParamSpec("P")
R = TypeVar("R")

_STATUSES: Final = {
    State.ACTIVE: base.TaskResultStatus.RUNNING,
    State.DEAD: base.TaskResultStatus.FAILED,
    State.COMPLETED: base.TaskResultStatus.SUCCESSFUL,
}
_strict_json: Final = json.JSONEncoder(allow_nan=False, ensure_ascii=False).encode
_LAST_CALLS: Final = re.compile(r'\n(  (?:File "|\.\.\. outer calls ).*(?:\n  .*)*)\Z')

META: Final = "django"
"""The key in a job's `meta` that stores the task's priority and `run_after`, as set by `using()`.

A worker could not otherwise recover these options.
"""


class NotKept(str):
    """Why a return value could not be stored. It takes the value's place, so that `TaskResult.refresh()` copies it."""


class TaskResult(base.TaskResult):  # type: ignore[type-arg]  # Django's class is generic only in its stubs
    """Django's `TaskResult`, whose `return_value` raises `ResultError` if the value could not be stored."""

    @property
    def return_value(self) -> Any:
        value = cast("object", super().return_value)  # pyright: ignore[reportUnknownMemberType]
        if isinstance(value, NotKept):
            raise ResultError(value)
        return value


def as_json(value: object, write: Callable[[Any], str | bytes] = json.dumps) -> Any:
    """Return a value after a round trip through JSON. Raises Django's `TypeError` if it is not serializable."""
    if value is None or type(value) is int:
        return value
    plain = None
    with suppress(TypeError):  # lazy strings are rare, so only look for them after a failure
        plain = normalize_json(value)
    if plain is None:
        plain = normalize_json(_resolve_lazy_text(value))
    # `normalize_json` leaves numeric keys and subclasses such as choices unchanged. The round trip converts them.
    return json.loads(write(plain)) if plain else plain


def as_stored(value: object) -> Any:
    """Like `as_json`, for a return value. Also raises `ValueError` for NaN and for text that is not valid Unicode."""
    return as_json(value, lambda plain: _strict_json(plain).encode())


def _resolve_lazy_text(value: object) -> object:
    if isinstance(value, dict):
        return {
            _resolve_lazy_text(key): _resolve_lazy_text(item)
            for key, item in cast("dict[object, object]", value).items()
        }
    if isinstance(value, list | tuple):
        return [*map(_resolve_lazy_text, cast("list[object]", value))]
    return str(value) if is_lazy_text(value) else value


def choices_of(task: base.Task[..., Any]) -> dict[str, object]:
    """Return a task's priority and `run_after` as JSON."""
    when: datetime | timedelta | None = task.run_after
    run_after = when.total_seconds() if isinstance(when, timedelta) else when and when.isoformat()
    return {"priority": int(task.priority), "run_after": run_after}


def with_choices(task: base.Task[P, R], choices: Mapping[str, Any]) -> base.Task[P, R]:
    """Return the task with the priority and `run_after` from `choices`. This is the inverse of `choices_of`."""
    when = choices["run_after"]
    run_after = timedelta(seconds=when) if isinstance(when, float) else when and datetime.fromisoformat(when)
    return changed(task, priority=choices["priority"], run_after=run_after)


def as_sent(task: base.Task[P, R], info: JobInfo) -> base.Task[P, R]:
    """Return the task with the backend, queue, priority and `run_after` that the job `info` was sent with."""
    priority = task.priority if info.priority is None else info.priority
    is_moved = mq.queue_name(task.queue_name) != info.queue
    queue = info.queue.removeprefix(mq.scope()[0]) if is_moved else task.queue_name
    sent = changed(task, backend=ALIAS or task.backend, queue_name=queue, priority=priority)
    if (choices := (info.meta or {}).get(META)) is not None:
        with suppress(KeyError, TypeError, ValueError):  # the project may use this `meta` key for its own data
            return with_choices(sent, choices)
    return sent


def changed(task: base.Task[P, R], **changes: object) -> base.Task[P, R]:
    """Return the task with these fields changed.

    Unlike `using()`, this does not validate, so a job that was already sent still works after the settings change.
    """
    if all(getattr(task, name) == value for name, value in changes.items()):
        return task
    other = object.__new__(type(task))
    update(other, **{field.name: getattr(task, field.name) for field in fields(task)} | changes)
    return other


def result_of(task: base.Task[P, R], info: JobInfo) -> base.TaskResult[P, R]:
    """Build the `TaskResult` for a job of this task. Fields that `info` lacks are left empty."""
    failed = info.failed_attempts or ()
    starts, workers = [attempt.started for attempt in failed], [attempt.worker or "" for attempt in failed]
    # Django derives the number of attempts from the length of `worker_ids`. If many attempts failed, the server keeps
    # the details of only some, so pad the list with an empty id for each missing attempt.
    workers[1:1] = [""] * ((info.failures or 0) - len(failed))
    if info.state in (State.ACTIVE, State.COMPLETED):
        starts.append(info.started)
        workers.append(info.worker or "")
    result = TaskResult(
        task=task,
        id=info.id,
        status=_STATUSES.get(info.state, base.TaskResultStatus.READY),
        enqueued_at=django_time(info.enqueued),
        started_at=django_time(starts[0]) if starts else None,
        last_attempted_at=django_time(starts[-1]) if starts else None,
        finished_at=django_time(info.finished),
        args=list(info.args or ()),
        kwargs=info.kwargs or {},
        backend=task.backend,
        errors=_errors(info) if failed or info.error else [],
        worker_ids=workers,
    )
    has_no_value = info.state is State.COMPLETED and info.error is not None
    update(result, _return_value=NotKept(f"job {info.id}: {info.error}") if has_no_value else info.result)
    return result


def for_signals(result: base.TaskResult[P, R]) -> base.TaskResult[P, R]:
    """Return the result to send with a signal. Receivers expect `run_after` to be a datetime, never a timedelta."""
    when: datetime | timedelta | None = result.task.run_after
    if not isinstance(when, timedelta) or result.enqueued_at is None:
        return result
    other = copy.copy(result)
    update(other, task=changed(result.task, run_after=result.enqueued_at + max(when, timedelta(0))))
    return other


def update(frozen: object, **values: object) -> None:
    """Change a frozen result or task, as Django's own backends do."""
    for name, value in values.items():
        object.__setattr__(frozen, name, value)


def _errors(info: JobInfo) -> list[base.TaskError]:
    """Return an error for each failed attempt, plus one if the job died outside an attempt.

    Only the latest error includes a traceback.
    """
    errors = [_error(attempt, attempt.error) for attempt in info.failed_attempts or ()]
    if info.error and info.state is not State.COMPLETED:
        last = info.failed_attempts[-1] if info.failed_attempts else None
        if last is not None and is_cancellation(last.error) == is_cancellation(info.error):
            errors[-1] = _error(last, info.error)
        else:  # the job never ran, or was cancelled between attempts
            errors.append(_error(None, info.error))
    return errors


def _error(attempt: AttemptInfo | None, text: str) -> base.TaskError:
    unraised = "echomq.JobCancelled" if is_cancellation(text) else "echomq.JobFailed"
    path = (attempt and attempt.error_class) or unraised
    return base.TaskError(exception_class_path=path, traceback=_as_python_prints(text, path))


def _as_python_prints(text: str, path: str) -> str:
    """Reformat a stored error the way Python prints a traceback.

    A stored error starts with its message. This is followed by its stack frames or, if the exception has a cause, by
    Python's complete traceback.
    """
    if calls := _LAST_CALLS.search(text):
        text, above = text[: calls.start()], f"Traceback (most recent call last):\n{calls[1]}\n"
    elif whole := split_traceback(text)[1]:
        return f"{whole}\n"
    else:
        above = ""
    name, _, rest = text.partition(": ")
    message = rest if path.endswith(f".{name}") else text
    return above + ": ".join(filter(None, (path.removeprefix("builtins."), message))) + "\n"


def django_time(when: datetime | None) -> datetime | None:
    """Convert a time to the project's convention: naive local time if `USE_TZ` is off, otherwise unchanged."""
    return when if when is None or settings.USE_TZ else timezone.make_naive(when, timezone.get_default_timezone())
