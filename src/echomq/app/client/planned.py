"""`Send` and `Planned`: a job's data before it is sent. Every send path takes these, and forwards their `options`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

import msgspec

from echomq.app.client.send_options import SendOptions
from echomq.protocol.verbs.flows import OnDeath


class Send(msgspec.Struct, frozen=True, eq=False, gc=False):
    """The description of a job to be sent, without its payload."""

    name: str
    queue: str
    options: SendOptions
    result_ttl_ms: int
    children: tuple[Planned, ...] = ()
    """The jobs that this job waits for, if it is in a flow."""


class Planned(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A job in a flow. Its payload has no expiry yet."""

    job: Send
    payload: bytes
    on_death: OnDeath = OnDeath.FAIL_PARENT
    shares: int = 0
    """Jobs with the same nonzero number wait for the same child. Only the first of them has it in `children`."""


def new_send(
    name: str, queue: str, options: SendOptions, default_ttl_ms: int, children: tuple[Planned, ...] = ()
) -> Send:
    """Build a `Send`. `default_ttl_ms` is the job function's `result_ttl`, which `options` may override."""
    ttl_ms = options.result_ttl_ms
    return Send(name, queue, options, default_ttl_ms if ttl_ms is None else ttl_ms, children)


class Holder(Protocol):
    """Takes the place of a send, and holds its jobs until the commit."""

    def jobs(self, jobs: Iterable[Planned]) -> list[Any]:
        """Hold jobs and flows that don't depend on each other, and return a `Job` for each."""
        ...

    def flow(self, tops: Sequence[Planned]) -> list[Any]:
        """Hold one flow, and return a `FlowJobs` for each of its last jobs."""
        ...


class Transactions(Protocol):
    """Makes an app's sends wait for the commit of a framework's open transactions, as `django/_commits.py` does."""

    def holder(self) -> Holder | None:
        """Return the holder of this thread's sends, or None if they need not wait."""
        ...

    async def hold[T](self, send: Callable[..., T], *args: object) -> T | None:
        """If this coroutine's sends must wait, call a blocking `send` in the transaction's thread. Else return None."""
        ...
