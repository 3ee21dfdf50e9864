"""Tells the errors of an open blocking connection from the exceptions of a signal handler.

A handler that enforces a time limit often raises `TimeoutError` or `OSError`. If that passed for the socket's error,
the exception would be lost, and a command that has been written could be written again.
"""

from __future__ import annotations

import ssl
from typing import TypeGuard


class SilenceError(TimeoutError):
    """The server has sent nothing by the deadline."""


def is_network_error(error: BaseException) -> TypeGuard[OSError]:
    """Return whether an open connection has failed. The errors of a non-blocking socket have an `errno`."""
    return isinstance(error, SilenceError | ConnectionError | ssl.SSLError) or (
        isinstance(error, OSError) and error.errno is not None
    )


def raise_if_interruption(error: Exception) -> None:
    """Raise a caught `OSError` again unless it is the network's."""
    if isinstance(error, OSError) and not is_network_error(error):
        raise error
