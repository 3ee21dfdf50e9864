"""`mq.testing()`: points an app at a real server for the duration of a test."""

from __future__ import annotations

import os
from contextlib import ExitStack
from contextvars import ContextVar
from types import TracebackType
from typing import Final, Self

from echomq.app.app import App
from echomq.app.app_loader import load_imports
from echomq.app.client.backend import TEST_PREFIX, Backend, new_test_prefix
from echomq.app.client.connections import Connections
from echomq.app.client.send_options import KEYED_SENDS
from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.discovery import queues
from echomq.protocol.verbs.for_tests import delete_queues
from echomq.testing.clock import Clock
from echomq.testing.drain import Drained, DrainOptions, run_all
from echomq.testing.drain_loop import DrainLoop
from echomq.testing.enqueued import Enqueued, waiting
from echomq.testing.mode import Trial
from echomq.testing.throwaway_server import Throwaway
from echomq.wire.server_choice import ENV_TEST_URL

_entered: Final = ContextVar["tuple[ServerTrial, ...]"]("echomq tests", default=())
"""The `mq.testing()` blocks entered in this thread or task. They all belong to one test."""


class ServerTrial(Trial):
    """A test on a real server: a new one, a running `Throwaway`, or one given by URL.

    On a throwaway server, queues keep their names unless another test is already using it. On a server given by URL,
    they get the prefix `test-<random>:`, and nothing else there is touched. Another app that names the same server
    inside the block joins the test: it has the same queues and the same clock.
    """

    def __init__(self, mq: App, where: str | Throwaway | None = None) -> None:
        super().__init__(mq)
        if where is not None and not isinstance(where, str | Throwaway):
            raise InvalidInputError(f"testing() takes a server URL or a Throwaway, not {where!r:.200}")
        self._where = where = (os.environ.get(ENV_TEST_URL) or None) if where is None else where
        self._clock = Clock(self)
        self._requested_server = where or repr(mq.backend.connections), mq.backend.connections.fence
        self._together: list[ServerTrial] = []
        """The open `mq.testing()` blocks of this test, one for each app."""
        self._stack = ExitStack()
        self._connections: Connections | None = None
        self._pid = os.getpid()
        self._test_prefix = ""

    @property
    def aside(self) -> str:
        """The prefix of this test's queue names."""
        return self._test_prefix

    @property
    def url(self) -> str:
        """The server's URL, for programs that the test starts."""
        if self._where is None:
            raise InvalidInputError("the test server is not running: read its URL inside `with mq.testing():`")
        return self._where if isinstance(self._where, str) else self._where.url

    @property
    def clock(self) -> Clock:
        """The test's `Clock`, which fast-forwards scheduled jobs and schedules."""
        return self._clock

    def queues(self) -> Plan[tuple[str, ...]]:
        """Return the test's queues: the app's own, and any others it has sent to."""
        existing: tuple[str, ...] = yield from queues()
        own = (
            queue
            for queue in existing
            if (queue.startswith(self._test_prefix) if self._test_prefix else not TEST_PREFIX.match(queue))
        )
        return tuple(dict.fromkeys([*self.mq.queues, *own]))

    def ahead_ms(self) -> int | None:
        """Return how far the test's clock is ahead of the server's, or None while it is being advanced."""
        return self._clock.ahead_ms()

    def enqueued(self) -> list[Enqueued]:
        """Return all waiting jobs, ordered by id."""
        return self.mq.run(self._waiting())

    async def aenqueued(self) -> list[Enqueued]:
        """Async version of `enqueued`."""
        return await self.mq.arun(self._waiting())

    def _waiting(self) -> Plan[list[Enqueued]]:
        existing: tuple[str, ...] = yield from self.queues()
        return (yield from waiting(self.mq, existing))

    async def drain(self, how: DrainOptions) -> Drained:
        """Run every job that is ready or due, and return what ran. See `EchoMQ.drain`."""
        load_imports(self.mq)
        known = {name for trial in self._together for name in trial.mq.names} | self.mq.internal_remotes.keys()
        return await run_all(self.mq, self.queues, how, known - self.mq.names.keys())

    def __enter__(self) -> Self:
        self._note_entry()
        return super().__enter__()

    async def __aenter__(self) -> Self:
        self._note_entry()
        return await super().__aenter__()

    def _note_entry(self) -> None:
        _entered.set((*(trial for trial in _entered.get() if trial in trial._together), self))  # noqa: SLF001  (the same class)

    def _join(self) -> ServerTrial | None:
        """If another app's enclosing block uses the same server, share its server and clock, and return that block."""
        for other in reversed(_entered.get()):
            together, asked_for, where = other._together, other._requested_server, other._where  # noqa: SLF001  (the same class)
            if (
                other in together
                and asked_for == self._requested_server
                and all(trial.mq is not self.mq for trial in together)
            ):
                self._together, self._where, self._clock = together, where, other.clock
                return other
        return None

    def _open(self) -> None:
        self._pid = os.getpid()
        with ExitStack() as stack:
            host = self._join()
            if self._where is None:
                self._where = stack.enter_context(Throwaway())
            base = self.mq.backend
            if isinstance(self._where, Throwaway):
                connections = self._where.connections(self.mq)
                stack.callback(self._where.leave, self, fence=connections.fence)
                stack.callback(connections.close)
                self._test_prefix = "" if self._where.enter(self) else new_test_prefix()
            else:
                self._test_prefix = new_test_prefix()
                connections = base.connections.for_tests(self._where)
                stack.callback(self._delete_queues)
                stack.callback(connections.close_everywhere)
            if host is not None:
                self._test_prefix = host._test_prefix  # noqa: SLF001  (the same class)
            self._connections = connections
            server = (self.url, None if base.server_override is None else base.server_override[1])
            self._use_backend(Backend(connections, server, self._test_prefix, test=self))
            stack.callback(self._restore_backend)
            self._together.append(self)
            stack.callback(self._together.remove, self)
            KEYED_SENDS[self] = {} if host is None else KEYED_SENDS[host]
            stack.callback(KEYED_SENDS.pop, self)
            if host is None:
                self._drain_loop = DrainLoop()
                stack.callback(self._drain_loop.close)
            else:
                self._drain_loop = host._drain_loop  # noqa: SLF001  (the same class)
            self.mq.connection()  # fail early if the server is not available
            self._stack = stack.pop_all()

    def _close(self) -> None:
        if os.getpid() == self._pid:
            self._stack.close()
        else:
            self._restore_backend()  # in a forked child: the data on the server belongs to the parent

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close this loop's connector on this loop, then clean up."""
        try:
            if self._connections is not None:
                await self._connections.aclose()
        finally:
            await super().__aexit__(kind, error, trace)

    def _delete_queues(self) -> None:
        from echomq.wire import connect

        if self._together:
            return  # another app still uses the queues
        with connect(self.url, fence=self.mq.backend.connections.fence) as conn:
            conn.run(delete_queues(self._test_prefix))
