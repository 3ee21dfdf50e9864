"""Tells the user which package to install when an integration's library is missing."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

_LIBRARIES: Final = {
    "django": "'django>=6.1.3'",
    "opentelemetry": "opentelemetry-api",
    "outbox": "'sqlalchemy[asyncio]'",
    "prometheus": "prometheus-client",
    "sentry": "sentry-sdk",
}
"""The packages that each extra installs.

Error messages name these packages instead of the extra, because EchoMQ is not on a package index and pip can install
its extras only from a clone.
"""


@contextmanager
def needs(extra: str) -> Generator[None]:
    """Wrap the imports of an extra's libraries, and add the install command to any `ModuleNotFoundError`."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(
            f"echomq.{extra} needs the module {error.name}; install it with: pip install {_LIBRARIES[extra]}",
            name=error.name,
        ) from error
