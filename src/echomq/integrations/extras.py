"""Says what to install when an integration's library is missing."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

_LIBRARIES: Final = {
    "django": "django django-tasks",
    "opentelemetry": "opentelemetry-api",
    "outbox": "'sqlalchemy[asyncio]'",
    "prometheus": "prometheus-client",
    "sentry": "sentry-sdk",
}
"""What each extra installs. EchoMQ is on no index, so pip finds the extras themselves only in its clone."""


@contextmanager
def needs(extra: str) -> Generator[None]:
    """Wrap the imports of the libraries that this extra brings."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(
            f"echomq.{extra} needs the module {error.name}; install it with: pip install {_LIBRARIES[extra]}",
            name=error.name,
        ) from error
