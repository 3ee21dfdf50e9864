"""Names the extra to install when an integration's library is missing."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager


@contextmanager
def needs(extra: str) -> Generator[None]:
    """Wrap the imports of the libraries that this extra brings."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(
            f"echomq.{extra} needs the module {error.name}; install it with: pip install 'echomq[{extra}]'",
            name=error.name,
        ) from error
