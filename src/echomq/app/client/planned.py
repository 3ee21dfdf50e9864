"""A planned job: what is known of a job before it is sent. Every way to send takes this, and passes its options on."""

from __future__ import annotations

import msgspec

from echomq.app.client.send_options import SendOptions
from echomq.protocol.verbs.flows import OnDeath


class Send(msgspec.Struct, frozen=True, eq=False, gc=False):
    """What is known of a job to be sent, besides its payload."""

    name: str
    queue: str
    options: SendOptions
    result_ttl_ms: int
    children: tuple[Planned, ...] = ()
    """The jobs that it waits for, if it is in a flow."""


class Planned(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A job in a flow. Its payload has no expiry yet."""

    job: Send
    payload: bytes
    on_death: OnDeath = OnDeath.FAIL_PARENT
    shares: int = 0
    """Jobs with the same number wait for the same job. The first has it as its child, and the others have none."""


def new_send(
    name: str, queue: str, options: SendOptions, default_ttl_ms: int, children: tuple[Planned, ...] = ()
) -> Send:
    """`default_ttl_ms` is the `result_ttl` of the job's function, which counts unless the send has its own."""
    ttl_ms = options.result_ttl_ms
    return Send(name, queue, options, default_ttl_ms if ttl_ms is None else ttl_ms, children)
