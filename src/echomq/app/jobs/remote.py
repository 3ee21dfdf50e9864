"""`mq.remote(...)`: a job that this app sends, and that another program implements."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Coroutine, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final, NoReturn, ParamSpec, TypeVar, overload

from echomq.app.client.client import Client
from echomq.app.client.lane_options import check_lane_by, with_lane_options
from echomq.app.client.send_options import NO_OPTIONS
from echomq.app.jobs.decorator import check_function
from echomq.app.jobs.decorator_options import JobOptions
from echomq.app.jobs.job_function import JobFunction, read_signature
from echomq.identity.errors import InvalidInputError

P = ParamSpec("P")
R = TypeVar("R")

_UNKNOWN_TTL_MS: Final = 1
"""The `result_ttl` of a remote job. It is a placeholder, because the other program decides the real value.

It is above zero so that a handle looks for a result. It is also very short, so that a send that is repeated after a
connection error doesn't rely on a stored result to detect that the job has already run.
"""


class RemoteJob(JobFunction[P, R]):
    """A job of another program, typed by a stub under `@mq.remote(...)`. You send it like any `JobFunction`."""

    internal_runs_elsewhere = True

    def __call__(self, /, *_args: NoReturn, **_kwargs: NoReturn) -> NoReturn:
        """Raise `InvalidInputError`: there is no code to call."""
        raise _no_code_error(self.name)


class UntypedRemoteJob(JobFunction[..., Any]):
    """What `mq.remote(...)` returns: a `JobFunction` that takes any JSON values, or a decorator for a stub."""

    internal_runs_elsewhere = True

    def __init__(self, mq: Client, name: str, queue: str | None, add: Callable[[JobFunction[..., Any]], None]) -> None:
        own = mq.own_default_queue if queue is None else mq.app_queue_name(queue)
        super().__init__(mq, _any_call, JobOptions(name, own, result_ttl_ms=_UNKNOWN_TTL_MS, names_queue=bool(queue)))
        self._add = add

    # A coroutine function also matches `Callable[P, R]`, so the overloads overlap. The first match is the right one.
    @overload
    def __call__(self, stub: Callable[P, Coroutine[Any, Any, R]], /) -> RemoteJob[P, R]: ...

    @overload
    def __call__(self, stub: Callable[P, Iterator[R] | AsyncIterable[R]], /) -> RemoteJob[P, list[R]]: ...

    @overload
    def __call__(self, stub: Callable[P, R], /) -> RemoteJob[P, R]: ...

    def __call__(self, /, *args: Any, **kwargs: Any) -> RemoteJob[..., Any]:
        """Return the job typed with the parameters and return type of `stub`. The stub never runs."""
        # Anything but a single callable is an attempt to call the job directly. A callable is never a job's argument,
        # so it must be the stub.
        if kwargs or len(args) != 1 or not callable(args[0]):
            raise _no_code_error(self.name)
        check_function(args[0])
        check_lane_by(self.name, args[0], self.defaults.sends.lane_by)
        job = RemoteJob[..., Any](self.mq, args[0], self.defaults)
        read_signature(job)
        self._add(job)
        return job

    def internal_set_lanes(self, given: Mapping[str, Any]) -> None:
        """Give a new remote job its `lane`, `lane_by`, `lane_limit`, `lane_rate` and `lane_ordered`."""
        self._options = with_lane_options(NO_OPTIONS.updated({"lane": given["lane"]}), given)
        self.defaults = replace(self.defaults, sends=self._options)


def _any_call(*args: Any, **kwargs: Any) -> Any:
    """A job whose code is in another program."""


def _no_code_error(name: str) -> InvalidInputError:
    return InvalidInputError(f"job {name!r} is remote, so there is no code to call here: send it with enqueue(...)")
