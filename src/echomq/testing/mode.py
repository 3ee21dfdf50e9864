"""The base of `mq.testing()` and `mq.eager()`: swaps the app's backend and restores it."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from contextlib import suppress
from types import TracebackType
from typing import Self

from echomq.app.app import App
from echomq.app.client.backend import Backend
from echomq.identity.errors import InvalidInputError
from echomq.testing.clock import Clock
from echomq.testing.drain import Drained, DrainOptions
from echomq.testing.drain_loop import DrainLoop
from echomq.testing.enqueued import Enqueued


class Trial(ABC):
    """An app under test: `with mq.testing():`, or `async with`. The app's own server is restored on exit.

    The helpers are on the app itself: `mq.drain()`, `mq.clock`, `mq.enqueued()` and `mq.assert_enqueued(...)`.
    """

    def __init__(self, mq: App) -> None:
        self.mq = mq
        self._previous: Backend | None = None
        self._drain_loop: DrainLoop | None = None

    @property
    @abstractmethod
    def clock(self) -> Clock:
        """The test's `Clock`, which fast-forwards scheduled jobs and schedules."""

    @abstractmethod
    def ahead_ms(self) -> int | None:
        """Return how far the test's clock is ahead of the server's, or None while it is being advanced."""

    @abstractmethod
    def enqueued(self) -> list[Enqueued]:
        """Return all waiting jobs, ordered by id."""

    @abstractmethod
    async def aenqueued(self) -> list[Enqueued]:
        """Async version of `enqueued`."""

    @abstractmethod
    async def drain(self, how: DrainOptions) -> Drained:
        """Run every job that is ready or due, and return what ran. See `EchoMQ.drain`."""

    @abstractmethod
    def _open(self) -> None:
        """Switch the app to the test's backend."""

    @abstractmethod
    def _close(self) -> None:
        """Restore the backend and remove the test's data."""

    def _use_backend(self, backend: Backend) -> None:
        if self._previous is not None:
            raise InvalidInputError(
                "this mq.testing() context has already been entered: call mq.testing() again for a new one"
            )
        self._previous = self.mq.swap_backend(backend)

    def _restore_backend(self) -> None:
        if self._previous is not None:
            self.mq.swap_backend(self._previous)

    def __enter__(self) -> Self:
        self._open()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()

    async def __aenter__(self) -> Self:
        opening = asyncio.ensure_future(asyncio.to_thread(self._open))
        try:
            await asyncio.shield(opening)
        except asyncio.CancelledError:
            with suppress(Exception):
                await opening  # the thread cannot be cancelled, and we must close what it opens
                await asyncio.to_thread(self._close)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self._close)

    def internal_drain_blocking(self, how: DrainOptions) -> Drained:
        """Drain on the test's own loop, if it has one."""
        loop = self._drain_loop
        return asyncio.run(self.drain(how)) if loop is None else loop.run(self.drain(how))
