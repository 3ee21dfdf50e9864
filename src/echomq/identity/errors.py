"""The base classes of EchoMQ's errors, and the error for invalid ids."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from echomq.helpers.url_passwords import without_passwords


class EchoMQError(Exception):
    """Anything that EchoMQ raises on purpose derives from this class."""

    added: Sequence[Any] = ()
    """If sending a `group` raised this error, the handles of the members that were sent, in the group's order."""

    def __init__(self, *args: object) -> None:
        # Redact passwords from the message. Error messages quote rejected values, and a user may pass a URL with a
        # password as any argument by mistake.
        super().__init__(*(without_passwords(arg) if isinstance(arg, str) else arg for arg in args))


class InvalidInputError(EchoMQError, ValueError):
    """A value was rejected by the client, before anything was sent."""


class IdError(InvalidInputError):
    """A value is not an id of the expected kind. A job's id looks like `JOB0NgWEfAEJfs`."""
