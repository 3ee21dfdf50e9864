"""Recognises foreign errors: those that are not the server's, the network's or a file's.

They come from a bug or from a library that has patched the process, so waiting is unlikely to end them.
"""

from __future__ import annotations

from echomq.protocol.errors import ConnectError, EchoMQError


class UnexpectedConnectError(ConnectError):
    """A connect raised an error that none of its steps expects, as a patched `socket` may. That error is the cause."""


def foreign_cause(error: BaseException) -> BaseException | None:
    """Return `error` if it is foreign, or the foreign error of a connect that led to it, or else None."""
    link: BaseException | None = error
    while isinstance(link, EchoMQError):
        if isinstance(link, UnexpectedConnectError) and link.__cause__ is not None:
            error = link.__cause__
        link = link.__cause__
    return None if isinstance(error, EchoMQError | OSError) else error
