"""The base classes of EchoMQ's errors, and the error for invalid ids."""

from __future__ import annotations

from echomq.identity.url_passwords import without_passwords


class EchoMQError(Exception):
    """Anything that EchoMQ raises on purpose derives from this class."""

    def __init__(self, *args: object) -> None:
        # Messages quote what they refuse, and a URL can be given in any wrong place.
        super().__init__(*(without_passwords(each) if isinstance(each, str) else each for each in args))


class InvalidInputError(EchoMQError, ValueError):
    """A value was rejected by the client, before anything was sent."""


class IdError(InvalidInputError):
    """A value is not an id of the expected kind. A job's id looks like `JOB0NgWEfAEJfs`."""
