"""Celery's `shared_task` for EchoMQ, so that senders and their mocks stay as they are. Copy it; it needs `kombu`."""

# mypy: disable-error-code="import-untyped, no-untyped-call"
import asyncio
import inspect
import json
import logging
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial, update_wrapper
from types import FunctionType
from typing import Any, Generic, ParamSpec, TypeVar, cast, overload
from uuid import uuid4

from kombu.utils.json import dumps, loads

from echomq import EchoMQ, Job
from echomq.errors import EagerError

P = ParamSpec("P")
R = TypeVar("R")

log = logging.getLogger(__name__)

# Options that would be misunderstood or ignored.
REFUSED = {"priority": "its order depends on Celery's broker; write echomq_priority, from -100 to 100, largest first"}
REFUSED_IN_SENDS = REFUSED | {
    "timeout": "it concerns Celery's connection; remove it, or write echomq_timeout to limit the task's time",
    "own_id": "this file keeps the task id there; write task_id, or dedup to skip a repeated send",
    "retry": "it concerns Celery's connection; remove it",
    "retry_policy": "it concerns Celery's connection; remove it",
}


@dataclass(frozen=True)
class Result:
    """A sent task. `id` is its task id, which is None after a send with `dedup`. `job` is its EchoMQ handle."""

    id: Any
    job: Job[Any]

    @property
    def task_id(self) -> Any:
        return self.id

    def __str__(self) -> str:
        return str(self.id)

    def __getattr__(self, name: str) -> Any:  # the handle's `state`, `result` and `info` differ from Celery's
        raise AttributeError(f"a sent task has no {name!r}: use .get(), .job.state(), .job.cancel() or .job.forget()")

    def get(self, timeout: float | timedelta | None = None, **options: Any) -> Any:
        if options:
            raise TypeError(f"get() has no {', '.join(options)}: pass only a timeout, and catch echomq.JobFailed")
        return loads(json.dumps(self.job.get(timeout)))


class Task(Generic[P, R]):
    """A function with Celery's methods for sending it. `job` is its EchoMQ job."""

    def __init__(self, mq: EchoMQ, function: Callable[P, R], **options: Any) -> None:
        def run(*args: Any, **kwargs: Any) -> Any:  # not `wraps`, which would expose the annotations
            args, kwargs = loads(json.dumps([args, kwargs]))
            value = function(*args, **kwargs)
            try:
                return json.loads(dumps(value))
            except TypeError, ValueError:
                return value  # the job completes, and EchoMQ logs that its result isn't kept

        if isinstance(function, FunctionType):
            vars(run)["__signature__"] = signature_without_annotations(function)  # EchoMQ checks each send against it
        if options.keys().isdisjoint({"max_attempts", "backoff", "retry_on"}):
            options["max_attempts"] = 1
        options.setdefault("name", f"{function.__module__}.{function.__name__}")
        update_wrapper(self, function)
        self.mq, self.function, self.expires = mq, function, options.get("expires")
        self.job = mq.job(**checked(options, REFUSED))(run)
        self.module_path = self.job.name  # `mq.assert_enqueued` finds a task's job by this attribute

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:  # for Celery's other attributes, the job's error has advice
        return getattr(object.__getattribute__(self, "job"), name)

    def delay(self, /, *args: Any, **kwargs: Any) -> Result:
        return self.apply_async(args, kwargs)

    async def aenqueue(self, /, *args: Any, **kwargs: Any) -> Result:
        """Like `delay`, without blocking an event loop."""
        return await asyncio.to_thread(self.delay, *args, **kwargs)

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        on_commit(partial(self.delay, *args, **kwargs))

    def apply_async_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        on_commit(partial(self.apply_async, *args, **kwargs))

    def apply_async(self, args: Any = None, kwargs: Any = None, task_id: Any = None, **options: Any) -> Result:
        """Send the task. Besides `countdown`, `eta` and `expires`, the options are those of `job.options()`."""
        args, kwargs = args or (), kwargs or {}
        if not isinstance(args, list | tuple) or not isinstance(kwargs, Mapping):
            raise TypeError("args must be a list or a tuple, and kwargs a mapping, as in apply_async([1], {'b': 2})")
        args, kwargs = json.loads(dumps([args, dict(kwargs)]))

        countdown, eta = options.pop("countdown", None), options.pop("eta", None)
        wait = max(seconds_until(countdown or (instant(eta) if eta else 0)), 0)
        expires = options.pop("expires", self.expires)
        left = None if expires is None else seconds_until(expires) - wait  # EchoMQ counts from the due time
        options = checked({name: value for name, value in options.items() if value is not None}, REFUSED_IN_SENDS)
        if has_expired := left is not None and left <= 0:
            send = self.job.after(days=1).options(**options)  # so that it is cancelled before it can start
        else:
            timed = self.job if not wait else self.job.after(wait) if countdown else self.job.at(instant(eta))
            send = timed.options(expires=left, **options)

        new_id = None if options.keys() & {"dedup", "id"} else str(uuid4())  # those sends may return an earlier job
        own_id = str(task_id) if task_id else new_id
        call = send.options(own_id=own_id).s(*args, **kwargs)  # a bad call must raise before anything is deleted
        is_free = not task_id or self._free(str(task_id), options.get("queue", self.job.queue))
        with at_once() if task_id or has_expired else nullcontext():  # these sends need the server's answer
            job = call.enqueue() if is_free else None
            if job is None or (task_id and job.duplicate):  # a duplicate means that another sender was faster
                log.warning("task id %r is still in use, so %s is sent with the id %s", own_id, self.job.name, new_id)
                own_id, job = new_id, send.options(own_id=new_id).enqueue(*args, **kwargs)
        if has_expired and not job.duplicate:
            job.cancel("expired")
        return Result(own_id, job)

    def _free(self, task_id: str, queue: str) -> bool:
        """Delete the finished job that holds a task id, if there is one. Return whether the id is now free."""
        if (holder := self.mq.find(task_id, queue=queue)) is None:
            return True
        try:
            if holder.state() == "dead" and holder.remove():
                log.warning("the dead job %s was removed, because its task id %r is used again", holder.id, task_id)
            return holder.forget() or holder.state() == "absent"
        except EagerError:  # eager mode can't delete jobs
            return False


def checked(options: dict[str, Any], refused: dict[str, str]) -> dict[str, Any]:
    for name, advice in refused.items():
        if options.get(name) is not None:
            raise TypeError(f"a task can't take {name}=, because {advice}")
    return {name.removeprefix("echomq_"): value for name, value in options.items()}


def signature_without_annotations(function: FunctionType) -> inspect.Signature:
    """Inspect a copy that has no annotations, because `inspect.signature` would evaluate them."""
    copy = FunctionType(function.__code__, {}, None, function.__defaults__, function.__closure__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return inspect.signature(copy)


def instant(when: object) -> datetime:
    when = datetime.fromisoformat(when) if isinstance(when, str) else when
    if not isinstance(when, datetime):
        raise TypeError(f"a time must be a datetime or ISO text, not {when!r}; countdown takes an int or a float")
    return when.replace(tzinfo=when.tzinfo or UTC)  # as in Celery


def seconds_until(when: object) -> float:
    if isinstance(when, int | float):
        return when
    return (when if isinstance(when, timedelta) else instant(when) - datetime.now(UTC)).total_seconds()


def at_once() -> AbstractContextManager[object]:
    """Send at once, as Celery does, even if the app is `echomq.django.mq` and an atomic block is open."""
    django = sys.modules.get("echomq.django")
    return nullcontext() if django is None else cast("AbstractContextManager[object]", django.at_once())


def on_commit(send: Callable[[], object]) -> None:
    from django.db import transaction

    transaction.on_commit(send)


class TaskDecorator:
    """Replaces `@shared_task` and `@app.task`. It takes the options of `@mq.job`."""

    def __init__(self, mq: EchoMQ) -> None:
        self.mq = mq

    @overload
    def __call__(self, function: Callable[P, R], /, **options: Any) -> Task[P, R]: ...
    @overload
    def __call__(self, /, **options: Any) -> TaskDecorator: ...
    def __call__(self, function: Any = None, /, **options: Any) -> Any:
        return partial(self, **options) if function is None else Task(self.mq, function, **options)


task_decorator = TaskDecorator
