"""An app's connectors: a blocking one shared by all threads, and an async one per event loop."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import weakref
from collections.abc import AsyncGenerator, Callable
from dataclasses import replace
from datetime import timedelta
from functools import cached_property
from pathlib import Path

from echomq.app.client.concurrent_sends import ConcurrentSends
from echomq.app.client.loop_thread import LoopThread
from echomq.app.client.result_waiter import ResultWaiter
from echomq.helpers.forks import notice_fork, on_fork
from echomq.helpers.interruptions import uninterrupted
from echomq.protocol.errors import EchoMQError, copy_of
from echomq.protocol.validation import name_of
from echomq.wire import FENCE, AsyncConnector, Connector, ConnectorOptions, Wire, fork
from echomq.wire.connector_options import check_patience
from echomq.wire.connectors.blocking_connector import router_factory
from echomq.wire.loop_lifetime import KeptByLoop, background_task
from echomq.wire.native_or_script import check_wire
from echomq.wire.outage import Reachability
from echomq.wire.server_choice import ServerChoice

PATIENCE_S = 10.0
"""The default time to wait for an unreachable server. It covers a failover, which takes 3 to 5 seconds."""


class _LoopConnector:
    """The connector of one event loop, closed at the latest when the loop ends.

    It lives in an async generator, because `asyncio.run` closes those on exit. Users thus need no explicit close.

    The loop keeps this object for as long as `owner` exists, and the app refers to it only weakly. Otherwise Python
    could never collect a loop that its program has dropped.
    """

    def __init__(self, connector: AsyncConnector, owner: object) -> None:
        self.loop = asyncio.get_running_loop()
        self._kept = KeptByLoop(weakref.WeakKeyDictionary({owner: self}))
        self._listener: AsyncConnector | None = None
        self.concurrent_sends: ConcurrentSends | None = None
        """None until the connector is open."""
        self._generator = self._keep_open(connector)
        self._opening = background_task(anext(self._generator))
        self._waiter: ResultWaiter | None = None

    async def get(self) -> AsyncConnector:
        if not self._opening.done():
            # Use `asyncio.wait`, because with a plain await, cancelling this caller would also cancel the connection
            # attempt that other callers are waiting for.
            await asyncio.wait([self._opening])
        connector = self._opening.result()
        if self.concurrent_sends is None:
            self.concurrent_sends = ConcurrentSends(connector)
        self.concurrent_sends.flush()
        return connector

    def listener(self, create: Callable[[], AsyncConnector]) -> AsyncConnector:
        if self._listener is None:
            self._listener = create()
        return self._listener

    async def result_waiter(self, create_listener: Callable[[], AsyncConnector]) -> ResultWaiter:
        connector = await self.get()
        if self._waiter is None:
            self._waiter = ResultWaiter(connector, self.listener(create_listener))
        return self._waiter

    @property
    def failed(self) -> bool:
        opening = self._opening
        return opening.done() and (opening.cancelled() or opening.exception() is not None)

    async def close(self) -> None:
        if self._waiter is not None:
            self._waiter.close()
        if self.concurrent_sends is not None:
            self.concurrent_sends.flush()
        with contextlib.suppress(Exception):
            await self._opening
        await self._generator.aclose()

    async def _keep_open(self, connector: AsyncConnector) -> AsyncGenerator[AsyncConnector]:
        try:
            await connector.open()
            yield connector
        finally:
            self._kept.release()
            try:
                if self._listener is not None:
                    await self._listener.close()
            finally:
                await connector.close()


class _ConnectAttempt:
    """An attempt to open the blocking connector. The threads that wait for it share its error.

    Each attempt has its own lock. With one lock for all, those threads could be overtaken by the next attempt.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()  # a signal handler may send while this thread connects
        self.error: EchoMQError | None = None


class Connections:
    """An app's server and its connectors. A forked child opens its own.

    `wire` defaults to the wire version in the URL, or to "auto" if the URL has none.
    """

    def __init__(
        self,
        server: ServerChoice,
        *,
        fence: str = FENCE,
        wire: Wire | None = None,
        patience: float | timedelta = PATIENCE_S,
    ) -> None:
        self.server = server
        self._wire: Wire | None = wire
        if server.target is not None and server.target.service is None:
            router_factory()  # import now, as `ServerChoice` does, so that the first send imports nothing
        named = None if server.target is None else server.target.wire
        self.fence = name_of("fence", fence)
        self.wire: Wire = check_wire(wire if wire is not None else named or "auto")
        self._patience = check_patience(patience.total_seconds() if isinstance(patience, timedelta) else patience)
        self._reachability = Reachability()
        self._attempt = _ConnectAttempt()
        self._blocking: Connector | None = None
        self._at_exit: weakref.finalize[[], Connections] | None = None
        self._by_loop: weakref.WeakValueDictionary[int, _LoopConnector] = weakref.WeakValueDictionary()
        """The async connectors, by the `id` of their loop."""
        self.loop_thread = LoopThread()
        """Runs coroutines for blocking callers."""
        on_fork(self, type(self).after_fork)

    def for_tests(self, where: str | Path) -> Connections:
        """Return new connections to a test's server, which has neither the app's replicas nor its password.

        `where` is its URL, or a folder in which the first connect starts an embedded server.
        """
        server = ServerChoice(where) if isinstance(where, str) else ServerChoice(None, where, False, embedded=True)
        return Connections(server, fence=self.fence, wire=self._wire, patience=self._patience)

    def __repr__(self) -> str:
        return repr(self.server)

    def with_server(self, url: str | None, wire: Wire | None) -> Connections:
        """Return new connections with another URL or wire version. None keeps the current value."""
        wire = wire if wire is not None else self._wire
        return Connections(self.server.with_url(url), fence=self.fence, wire=wire, patience=self._patience)

    def options(self) -> ConnectorOptions:
        """Return the options of the app's connectors."""
        options = ConnectorOptions(fence=self.fence, wire=self.wire, patience=self._patience)
        return options if self.server.target is None else options.with_url_timeouts(self.server.source())

    @cached_property
    def time_limits(self) -> tuple[float, float]:
        """The seconds after which an unanswered call fails, and the longest that a call can take in an outage."""
        options = self.options()
        return options.call_timeout, options.longest_call_s

    @property
    def was_connected(self) -> bool:
        """Whether any of the app's connectors has ever reached the server."""
        return self._reachability.was_connected

    def is_used_by_this_thread(self) -> bool:
        """Return whether this thread is in the middle of a call on the blocking connector."""
        return (connector := self._blocking) is not None and connector.internal_is_used_by_this_thread()

    @uninterrupted
    def _connect(self) -> Connector:
        connector = Connector(self.server.source(), self.options(), reachability=self._reachability)
        try:
            connector.open()
        except BaseException:
            connector.close()
            raise
        return connector

    def blocking(self) -> Connector:
        """Return the blocking connector, opening it on first use."""
        notice_fork()
        return self._blocking or self._open_blocking(self._attempt)

    def _open_blocking(self, attempt: _ConnectAttempt) -> Connector:
        with attempt.lock:
            if attempt.error is not None:
                raise copy_of(attempt.error)
            try:
                return self._blocking or self._adopt(self._connect())
            except EchoMQError as error:
                attempt.error, self._attempt = copy_of(error), _ConnectAttempt()
                raise

    def _adopt(self, connector: Connector) -> Connector:
        if self._blocking is not None:  # a signal handler has connected meanwhile
            connector.close()
            return self._blocking
        self._blocking = connector
        # Programs often exit without calling close(). Only suspend the connector at exit, because the program's own
        # exit hooks and finalizers may run later and still send jobs.
        with contextlib.suppress(ImportError):  # the interpreter is already shutting down
            self._at_exit = weakref.finalize(self, connector.suspend)
        return connector

    async def for_this_loop(self) -> AsyncConnector:
        """Return the running loop's connector, opening it on first use."""
        return await self._loop_connector().get()

    def concurrent_sends(self) -> ConcurrentSends | None:
        """Return the running loop's send batcher, or None if the loop has no connector yet."""
        notice_fork()
        connector = self._by_loop.get(id(asyncio.get_running_loop()))
        return None if connector is None else connector.concurrent_sends

    async def result_waiter(self) -> ResultWaiter:
        """Return the running loop's result waiter."""
        return await self._loop_connector().result_waiter(self._new_listener)

    def listener(self) -> AsyncConnector:
        """Return the running loop's connector for subscriptions. Call `for_this_loop` first.

        This connector is used for nothing else, because a server drops a subscribed connection that has 32 MB of
        replies waiting.
        """
        return self._loop_connector().listener(self._new_listener)

    def _new_listener(self) -> AsyncConnector:
        return AsyncConnector(
            self.server.source(), replace(self.options(), lease_node=False), reachability=self._reachability
        )

    def _loop_connector(self) -> _LoopConnector:
        notice_fork()
        loop = asyncio.get_running_loop()
        connector = self._by_loop.get(id(loop))
        if connector is None or connector.failed:
            connector = self._by_loop[id(loop)] = _LoopConnector(
                AsyncConnector(self.server.source(), self.options(), reachability=self._reachability), self
            )
        return connector

    def close(self) -> None:
        """Close the blocking connector and fail blocking waits for results. The next use reconnects."""
        notice_fork()
        self.loop_thread.close()
        self.server.forget_home()
        with self._attempt.lock:
            connector, self._blocking = self._blocking, None
            if self._at_exit is not None:
                self._at_exit.detach()
        if connector is not None:
            connector.close()

    async def aclose(self) -> None:
        """Close the running loop's connector and the blocking one."""
        notice_fork()
        connector = self._by_loop.pop(id(asyncio.get_running_loop()), None)
        if connector is not None:
            await connector.close()
        await asyncio.to_thread(self.close)

    def close_everywhere(self) -> None:
        """Close all connectors, from any thread. Each async one closes when its loop next runs."""
        self.close()
        connectors = tuple(self._by_loop.values())
        self._by_loop.clear()
        for connector in connectors:
            with contextlib.suppress(RuntimeError):  # the loop is closed, and so is its connector
                connector.loop.call_soon_threadsafe(_close_soon, connector)

    def after_fork(self) -> None:
        """Forget the parent process's connectors after a fork.

        The child then connects again before it creates any job id, and so leases its own node number for its ids.
        """
        fork.kept_from_finalizers.append(tuple(self._by_loop.values()))
        self._by_loop.clear()
        self._blocking = None
        self._attempt = _ConnectAttempt()  # a thread of the parent may have held the old lock


def _close_soon(connector: _LoopConnector) -> None:
    task = asyncio.ensure_future(connector.close())
    _closing.add(task)
    task.add_done_callback(_closing.discard)


_closing = set[asyncio.Task[None]]()
