"""Receipts, by which the server tells a repeated send from another job with the same id (protocol §1).

An outbox row or a forwarded callback may be sent by several processes, none of which knows whether it is the first. So
its envelope has a random token, and the server records that token when it admits the job. The rule is in
`receipts.lua`.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from typing import Final

import msgspec

from echomq.protocol.verbs.admission import Options

_log: Final = logging.getLogger("echomq")
_GIVEN_ID: Final = "-"
"""Begins the token of a job whose sender chose its id."""


class Receipt(msgspec.Struct, frozen=True, gc=False):
    """Asks the server to admit a job only once, and under another id if `job_id` belongs to another job."""

    job_id: str
    token: str
    since_ms: int | None = None
    """The earliest time at which the job can have been sent, or None if this is its first send."""

    @property
    def has_given_id(self) -> bool:
        """Whether the sender chose the id. Any job with that id is then this job."""
        return self.token.startswith(_GIVEN_ID)

    @property
    def options(self) -> Options:
        """The receipt as options of `admit.lua`."""
        options = {"receipt": f"{self.job_id}:{self.token}"}
        return options if self.since_ms is None else options | {"receipt_since": str(self.since_ms)}


def new_token() -> str:
    """Return a random text that tells one send from all others with the same id."""
    return os.urandom(8).hex()


def with_token(payload: bytes, *, has_given_id: bool = False) -> bytes:
    """Add a token to an envelope that has no expiry yet."""
    token = _GIVEN_ID + new_token() if has_given_id else new_token()
    return b'%b,"receipt":"%b"}' % (payload[:-1], token.encode())


def receipt_of(envelope: Mapping[str, msgspec.Raw], job_id: str, since_ms: int | None) -> Receipt | None:
    """Return the receipt for sending a stored envelope, or None if it has no token."""
    token = envelope.get("receipt")
    return None if token is None else Receipt(job_id, msgspec.json.decode(token, type=str), since_ms)


def warn_of_new_id(name: str, old_id: str, new_id: str) -> None:
    """Log that a job was sent under another id than the one that its sender was given."""
    _log.warning(
        "job %r was sent as %s, because another job had taken its id %s: if you stored the old id, replace it",
        name,
        new_id,
        old_id,
    )
