"""The arguments of callbacks: `@mq.job(on_success=..., on_failure=..., on_dead=...)`.

A callback is a separate job in the same queue, enqueued atomically with the settlement of the original job
(docs/protocol.md). Its one argument is a `Success` or a `Failure`. Without an annotation it is a dict of their fields
plus `type`, which is `success` or `failure`.

`on_success` runs after a completion, and `on_failure` after every failed attempt, including the last. `on_dead` runs
when the job dies for any reason: the last failure, a `Discard`, cancellation, expiry, lapsed leases or a dead child.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec


class Success(msgspec.Struct, frozen=True, tag_field="type", tag="success"):
    """A completed job: the argument of an `on_success` callback.

    `args`, `kwargs` and `result` are plain JSON values, or None if they would exceed the payload limit.
    """

    id: str
    name: str
    queue: str
    attempt: int
    result: Any = None
    args: list[Any] | None = None
    kwargs: dict[str, Any] | None = None
    meta: dict[str, Any] | None = None


class Failure(msgspec.Struct, frozen=True, tag_field="type", tag="failure"):
    """A failed attempt or a dead job: the argument of an `on_failure` or `on_dead` callback.

    `attempt` is the number of the failed attempt, or 0 if none had started. `error` is the exception's type, message
    and traceback with any causes, or the reason the job died. Unless `dead`, the job runs again `retry_in_ms` after
    being settled. `args` and `kwargs` are plain JSON values, or None if too large.
    """

    id: str
    name: str
    queue: str
    attempt: int
    error: str
    dead: bool
    retry_in_ms: int | None = None
    args: list[Any] | None = None
    kwargs: dict[str, Any] | None = None
    meta: dict[str, Any] | None = None


_FAILURE: Final = Failure("JOB00000000001", "job", "queue", 1, "error", True, None, [], {})
RECORDS: Final = {
    "on_success": Success("JOB00000000001", "job", "queue", 1, None, [], {}),
    "on_failure": _FAILURE,
    "on_dead": _FAILURE,
}
"""The options that name a callback, each with a sample of its argument."""
