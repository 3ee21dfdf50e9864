"""The arguments of callbacks: `@mq.job(on_success=..., on_failure=..., on_dead=...)`.

A callback is a separate job, enqueued atomically with the settlement of the original job (docs/protocol.md). Its one
argument is a `Success` or a `Failure`. Without an annotation it is a dict of their fields plus `type`, which is
`success` or `failure`.

`on_success` runs after a completion, and `on_failure` after every failed attempt, including the last. `on_dead` runs
when the job dies of its last failure, a `Discard`, expiry, expired leases or a dead child, but not of a cancellation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from echomq.app.errors import ResultError


class Success(msgspec.Struct, frozen=True, tag_field="type", tag="success"):
    """A completed job: the argument of an `on_success` callback."""

    id: str
    """The job's id."""
    name: str
    """The job's name."""
    queue: str
    """The job's queue."""
    attempt: int
    """The number of the attempt that succeeded, from 1."""
    result: Any = None
    """The job's result as plain JSON. Reading it raises `ResultError` if the result could not be stored."""
    args: list[Any] | None = None
    """The job's positional arguments as plain JSON, or None if the worker could not decode them."""
    kwargs: dict[str, Any] | None = None
    """The job's keyword arguments as plain JSON, or None if the worker could not decode them."""
    meta: dict[str, Any] | None = None
    """The `meta` that the job was sent with."""
    result_error: str | None = None
    """Why the result could not be stored, or None if it was. A dict has this key in place of `result`."""

    if not TYPE_CHECKING:  # a type checker would take this method to mean that every attribute exists

        def __getattribute__(self, name: str) -> object:
            if name == "result" and self.result_error is not None:
                raise ResultError(f"job {self.id}: {self.result_error}")
            return super().__getattribute__(name)


class Failure(msgspec.Struct, frozen=True, tag_field="type", tag="failure"):
    """A failed attempt or a dead job: the argument of an `on_failure` or `on_dead` callback."""

    id: str
    """The job's id."""
    name: str
    """The job's name."""
    queue: str
    """The job's queue."""
    attempt: int
    """The number of the failed attempt, or 0 if none had started."""
    error: str
    """The exception's type, message and traceback with any causes, or the reason why the job died."""
    dead: bool
    """Whether the job is dead."""
    retry_in_ms: int | None = None
    """The delay before the next attempt in milliseconds, or None if the job is dead."""
    args: list[Any] | None = None
    """The job's positional arguments as plain JSON, or None if the worker could not decode them."""
    kwargs: dict[str, Any] | None = None
    """The job's keyword arguments as plain JSON, or None if the worker could not decode them."""
    meta: dict[str, Any] | None = None
    """The `meta` that the job was sent with."""


_FAILURE: Final = Failure("JOB00000000001", "job", "queue", 1, "error", True, None, [], {})
RECORDS: Final = {
    "on_success": Success("JOB00000000001", "job", "queue", 1, None, [], {}, result_error=cast("Any", msgspec.UNSET)),
    "on_failure": _FAILURE,
    "on_dead": _FAILURE,
}
"""The options that name a callback, each with a sample of its argument.

The sample's JSON leaves out `result_error`, as that of a job with a result does.
"""
