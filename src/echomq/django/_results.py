"""A job's info as Django's `TaskResult`."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any, Final, ParamSpec, TypeVar

from django.conf import settings
from django.utils import timezone

from echomq.app.inspect.jobs import AttemptInfo, JobInfo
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


def as_json(value: object) -> Any:
    """Return a value as it comes back from JSON. Raises Django's `TypeError` for one that has no such form."""
    # Django leaves numbers as keys, and subclasses such as choices.
    return json.loads(json.dumps(normalize_json(value))) if value else normalize_json(value)


def result_of(task: base.Task[P, R], info: JobInfo) -> base.TaskResult[P, R]:
    """Describe a job of this task. A field that `info` leaves out stays empty."""
    failed = info.failed_attempts or ()
    starts, workers = [each.started for each in failed], [each.worker or "" for each in failed]
    # The server keeps only some of many failed attempts, and Django counts attempts by their workers.
    workers[1:1] = [""] * ((info.failures or 0) - len(failed))
    if info.state in (State.ACTIVE, State.COMPLETED):
        starts.append(info.started)
        workers.append(info.worker or "")
    result = base.TaskResult(
        task=task,
        id=info.id,
        status=_STATUSES.get(info.state, base.TaskResultStatus.READY),
        enqueued_at=_time(info.enqueued),
        started_at=_time(starts[0]) if starts else None,
        last_attempted_at=_time(starts[-1]) if starts else None,
        finished_at=_time(info.finished),
        args=list(info.args or ()),
        kwargs=info.kwargs or {},
        backend=task.backend,
        errors=_errors(info) if failed or info.error else [],
        worker_ids=workers,
    )
    update(result, _return_value=info.result)
    return result


def update(result: base.TaskResult[..., Any], **fields: object) -> None:
    """Change a frozen result, as Django's own backends do."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def _errors(info: JobInfo) -> list[base.TaskError]:
    """Return an error for each failed attempt, and for a death outside of one. Only the latest has its traceback."""
    errors = [_error(each, each.error) for each in info.failed_attempts or ()]
    if info.error and info.state is not State.COMPLETED:
        last = info.failed_attempts[-1] if info.failed_attempts else None
        if last is not None and is_cancellation(last.error) == is_cancellation(info.error):
            errors[-1] = _error(last, info.error)
        else:  # it has never run, or was cancelled between attempts
            errors.append(_error(None, info.error))
    return errors


def _error(attempt: AttemptInfo | None, text: str) -> base.TaskError:
    unraised = "echomq.JobCancelled" if is_cancellation(text) else "echomq.JobFailed"
    return base.TaskError(exception_class_path=(attempt and attempt.error_class) or unraised, traceback=text)


def _time(when: datetime | None) -> datetime | None:
    return when if when is None or settings.USE_TZ else timezone.make_naive(when, timezone.get_default_timezone())
