"""Recognizes ACL errors, from commands and from scripts, so that a scenario is skipped instead of failed."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from echomq.conformance.errors import NotSupportedError
from echomq.protocol.errors import DENIED, Refusal, ServerError, refusal_of


def is_denied(error: ServerError) -> bool:
    """Return whether an ACL denied the command, a key, a channel, or a command inside a script."""
    return refusal_of(error) in {Refusal.DENIED_IN_SCRIPT, *DENIED}


@contextmanager
def skip_if_denied() -> Generator[None]:
    """Turn an ACL error into `NotSupportedError`, so that no scenario mistakes it for an expected refusal."""
    try:
        yield
    except ServerError as error:
        if is_denied(error):
            raise NotSupportedError(f"this user lacks a required permission ({error.reply})") from error
        raise
