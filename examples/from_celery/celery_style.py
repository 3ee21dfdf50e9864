"""Celery's `shared_task` for EchoMQ, so that senders and their mocks stay as they are. Copy it; it needs `kombu`."""

# mypy: disable-error-code="import-untyped, no-untyped-call"
import inspect
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial, update_wrapper
from typing import Any, Generic, ParamSpec, TypeVar, overload

from kombu.utils.json import dumps, loads

from echomq import EchoMQ, Job

P = ParamSpec("P")
R = TypeVar("R")


class Result(Job[Any], frozen=True, eq=False):
    """A job's handle whose `get` restores the types of Celery's JSON."""

    def get(self, timeout: float | timedelta | None = None) -> Any:
        return loads(json.dumps(super().get(timeout)))


class Task(Generic[P, R]):
    """A function with Celery's methods for sending it. `job` is its EchoMQ job."""

    def __init__(self, mq: EchoMQ, function: Callable[P, R], **options: Any) -> None:
        def run(*args: Any, **kwargs: Any) -> Any:  # not `wraps`, which would expose the annotations
            args, kwargs = loads(json.dumps([args, kwargs]))
            value = function(*args, **kwargs)
            try:
                return json.loads(dumps(value))
            except (TypeError, ValueError):
                return value  # the job completes, and EchoMQ logs that its result isn't kept

        if options.keys().isdisjoint({"max_attempts", "backoff", "retry_on"}):
            options["max_attempts"] = 1
        options.setdefault("name", f"{function.__module__}.{function.__name__}")
        update_wrapper(self, function)
        self.function = function
        self.job = mq.job(**options)(run)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:  # for Celery's other attributes, the job's error has advice
        return getattr(object.__getattribute__(self, "job"), name)

    def delay(self, /, *args: Any, **kwargs: Any) -> Result:
        return self.apply_async(args, kwargs)

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        from django.db import transaction

        transaction.on_commit(partial(self.delay, *args, **kwargs))

    def apply_async(self, args: Any = None, kwargs: Any = None, task_id: Any = None, **options: Any) -> Result:
        """Send the task. Besides `countdown`, `eta` and `expires`, the options are those of `job.options()`."""
        args, kwargs = json.loads(dumps([list(args or ()), kwargs or {}]))
        inspect.signature(self.function, follow_wrapped=False).bind(*args, **kwargs)
        countdown, eta, expires = (options.pop(name, None) for name in ("countdown", "eta", "expires"))
        due = countdown or eta or 0
        wait = max(seconds_until(due), 0)
        left = None if expires is None else seconds_until(expires) - wait  # EchoMQ counts from the due time
        if has_expired := left is not None and left <= 0:
            left, due = None, 86_400  # so that it is cancelled before it can start
        send = self.job.options(own_id=task_id, expires=left, **options)
        timed = send.at(aware(due)) if isinstance(due, datetime) else send.after(due) if due else send
        job = timed.enqueue(*args, **kwargs)
        if has_expired and not job.duplicate:
            job.cancel("expired")
        return Result(job.id, job.name, job.queue, job.duplicate, job.mq, job.keeps_result)


def aware(when: datetime) -> datetime:
    return when.replace(tzinfo=when.tzinfo or UTC)  # as in Celery


def seconds_until(when: float | datetime) -> float:
    return (aware(when) - datetime.now(UTC)).total_seconds() if isinstance(when, datetime) else when


class TaskDecorator:
    """Replaces `@shared_task` and `@app.task`. It takes the options of `@mq.job`."""

    def __init__(self, mq: EchoMQ) -> None:
        self.mq = mq

    @overload
    def __call__(self, function: Callable[P, R], /, **options: Any) -> Task[P, R]: ...
    @overload
    def __call__(self, /, **options: Any) -> "TaskDecorator": ...
    def __call__(self, function: Any = None, /, **options: Any) -> Any:
        return partial(self, **options) if function is None else Task(self.mq, function, **options)


task_decorator = TaskDecorator
