"""`Send` and `Planned`: a job's data before it is sent. Every send path takes these, and forwards their `options`."""

from __future__ import annotations

from typing import Protocol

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


class Transactions(Protocol):
    """Makes an app's sends wait for the commit of a framework's open transactions, as `django/_commits.py` does."""
