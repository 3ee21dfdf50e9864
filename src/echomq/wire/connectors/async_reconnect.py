"""Reconnecting and deadlines for the async connector. Uses one connection at a time and keeps calls in order.

Invariants:

* A call is written only once, unless the server reports that it did not run, or it only reads.
* Any other call that had been written when the connection died fails with `DisconnectedError(sent=True)`.
* A call that did not run waits for the server as long as `Outage.wait_s` allows, and for at least one connect.
* The time that it takes to look up the server's address counts only towards a timeout that the caller has set.
* Cancelling a caller never causes its reply to go to another caller.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar
from weakref import WeakSet

from echomq.helpers.text import counted
from echomq.protocol.backoff import delay_ms
from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import (
    ConnectError,
    DisconnectedError,
    EchoMQError,
    OverloadedError,
    ServerError,
    copy_of,
)
from echomq.wire import fork
from echomq.wire.call_kinds import IDLE_S
from echomq.wire.cluster.known_clusters import raise_if_cluster
from echomq.wire.connector_options import RECONNECT, ConnectorOptions
from echomq.wire.connectors import host_addresses
from echomq.wire.connectors.async_connection import AsyncCall, AsyncConnection, call_in_thread, fail, ignore_outcome
from echomq.wire.connectors.blocking_connection import ask_once
from echomq.wire.foreign_errors import UnexpectedConnectError
from echomq.wire.handshake import PERMANENT_ERRORS, ClusterFoundError, handshake
from echomq.wire.loop_lifetime import background_task
from echomq.wire.outage import SILENCE_CAUSE, Outage, Reachability
from echomq.wire.pipeline import PendingCall, lost, refusal
from echomq.wire.resp import pack, raw
from echomq.wire.server_choice import FixedSource, Source, may_block, prepared
from echomq.wire.subscriptions import ChannelMap, MessageBuffer
from echomq.wire.url import Target

if TYPE_CHECKING:
    from echomq.wire.cluster.slot_map import SlotMap

T = TypeVar("T")

_log: Final = logging.getLogger("echomq")

_FOREVER: Final = float("inf")
_RECHECK_S: Final = 0.1


class Reconnector:
    """Sends one event loop's calls to one server. `connected` is called after every connect to a primary.

    If the server turns out to be a cluster, the waiting calls are passed to `found_cluster`, and this object handles
    only subscriptions.
    """

    def __init__(
        self,
        source: Source,
        options: ConnectorOptions,
        connected: Callable[[Target], None],
        reachability: Reachability,
        found_cluster: Callable[[Reconnector, SlotMap, list[AsyncCall]], None],
    ) -> None:
        self._found_cluster = found_cluster
        self._is_cluster = False
        self._reachability = reachability
        self._primary_only = options.primary_only
        self._pause: asyncio.TimerHandle | None = None
        self._keepalive: asyncio.TimerHandle | None = None
        self._pinging = False
        self._suspect: AsyncCall | None = None
        self._connect_at = 0.0
        self._source = source
        self._options = options
        self._connected = connected
        self._loop = asyncio.get_running_loop()
        self._unsent: deque[AsyncCall] = deque()
        self._scheduled = False
        self._now = 0.0
        self._max_pending = options.max_pending
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = _FOREVER
        self._opening: asyncio.Task[EchoMQError | None] | None = None
        self._preparing: asyncio.Future[Target] | None = None
        self._lookup_began: float | None = None
        self._failures = 0
        self._was_connected = False
        self._last_error: EchoMQError | None = None
        self._address = "the server"
        self._channels = ChannelMap()
        self._unawaited: WeakSet[asyncio.Future[Reply]] = WeakSet()
        """The subscription commands of cancelled callers. They are still sent, but closing doesn't wait for them."""
        self._guard: AsyncGenerator[None] | None = None
        self.connection: AsyncConnection | None = None
        self.closed = False

    # Methods that queue and send calls

    def submit(
        self,
        call: Call[T],
        timeout: float | None,
        *,
        ordered: bool = True,
        into: asyncio.Future[T] | None = None,
        scheduled: bool = True,
    ) -> asyncio.Future[T]:
        """Queue `call` for the next round trip and return its future.

        With `scheduled=False`, no flush is scheduled for the call, so the caller must call `flush`.
        """
        connection, unsent, loop = self.connection, self._unsent, self._loop
        native = connection is not None and call.script in connection.pipeline.native
        packed = pack(call, native=native)
        waiting = len(unsent)
        if connection is not None:
            waiting += len(connection.pipeline.sent) + len(connection.pipeline.to_resend)
        if waiting >= self._max_pending:
            raise OverloadedError(
                f"{call.verb} {call.subject}: too many calls are waiting for {self._address} "
                f"({counted(waiting, 'call')}, and max_pending is {self._max_pending}); the call was not sent"
            )
        if not self._scheduled:
            self._now = loop.time()
            if scheduled:
                self._scheduled = True
                loop.call_soon(self._flush_scheduled)
        deadline = _FOREVER if timeout is None else self._now + timeout
        future: asyncio.Future[T] = loop.create_future() if into is None else into
        unsent.append(PendingCall(call, future, packed, timeout, deadline, native, ordered))
        if connection is None:
            deadline = self._wait_for_connection(unsent[-1])
        if deadline < self._timer_at:
            self._set_timer(deadline)
        return future

    def _flush_scheduled(self) -> None:
        self._scheduled = False
        if self._unsent:  # the calls may already have been sent by an explicit flush
            self.flush()

    def flush(self) -> None:
        """Send the waiting calls, or start reconnecting for them."""
        connection = self.connection
        if connection is None:
            self._reopen_if_needed()
        elif connection.pipeline.primary.replaced and not connection.pipeline.sent:
            connection.drop("the address has a new primary")
        elif self._pinging:
            return
        elif connection.idle_s() > IDLE_S and 0 < len(self._unsent) == len(self._calls()):
            self._ping_first(connection)
        elif not connection.paused:
            connection.write(self._unsent)

    def _ping_first(self, connection: AsyncConnection) -> None:
        """Ping a long-idle connection, and hold back the calls until it answers or is replaced."""
        call, seconds = connection.pipeline.keepalive, min(self._options.connect_s, self._options.call_timeout)
        answered: asyncio.Future[None] = self._loop.create_future()
        answered.add_done_callback(self._pinged)
        self._pinging = True
        ping = PendingCall(call, answered, pack(call), seconds, self._loop.time() + seconds)
        if ping.deadline < self._timer_at:
            self._set_timer(ping.deadline)
        connection.write(deque([ping]))

    def _pinged(self, answered: asyncio.Future[None]) -> None:
        # Ignore the ping's error. A lost connection is handled elsewhere, and an error reply shows that the connection
        # is alive.
        answered.exception()
        self._pinging = False
        self.flush()

    def cancel_blocking_call(self, future: object) -> None:
        """Drop the connection if the cancelled `future` is the only call it is waiting for."""
        connection = self.connection
        if (
            connection is not None
            and len(connection.pipeline.sent) == 1
            and connection.pipeline.sent[0].waiter is future
        ):
            connection.drop("its blocking command was cancelled")

    @property
    def is_blocked(self) -> bool:
        """Whether a command without a timeout is running, so that any other would have to wait behind it."""
        return self.connection is not None and any(
            entry.timeout is None and entry.waiter is not None for entry in self.connection.pipeline.sent
        )

    @property
    def waits_for_replicas(self) -> bool:
        return self.connection is not None and self.connection.pipeline.waits_for_replicas

    # Methods that enforce the calls' deadlines

    def _set_timer(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = None if deadline == _FOREVER else self._loop.call_at(deadline, self._fail_overdue)

    def _fail_overdue(self) -> None:
        """Fail overdue calls. Replies come in order, so one late reply means dropping the connection."""
        if self.connection is not None and self._unsent:
            # Send the waiting calls first. After the event loop was blocked, uvloop runs this timer before the flush
            # that was scheduled for them.
            self.flush()
        now = self._loop.time()
        if (connection := self.connection) is not None:
            self._extend_deadlines(now - connection.silent_s())
            late = next((entry for entry in connection.pipeline.sent if entry.deadline <= now), None)
            suspect, self._suspect = self._suspect, late
            if late is not None:
                if late is not suspect:
                    # If the event loop was blocked, the reply may be waiting unread, or the call may only just have
                    # been written. So check again shortly.
                    self._set_timer(now + min(1.0, max(_RECHECK_S, now - late.deadline)))
                    return
                self._reachability.record_failure(time.monotonic() - (late.timeout or 0))
                connection.drop(f"{late.call.verb} got no answer within {late.timeout:g} s: {SILENCE_CAUSE}")
        elif self._lookup_began is not None and now < self._lookup_began + host_addresses.LOOKUP_S:
            for entry in self._without_own_timeout():
                entry.deadline = max(entry.deadline, now + self._reachability.connect_s(self._options))
        for entry in self._calls():
            if entry.deadline <= now:
                self._give_up(entry)
        self._forget_finished()
        self._set_timer(min((entry.deadline for entry in self._calls()), default=_FOREVER))

    @contextmanager
    def looking_up(self) -> Generator[None]:
        """Keep the waiting calls from timing out while the server's address is looked up, as in blocking code.

        This covers a DNS lookup, and asking Sentinels or a cluster's nodes, which makes DNS lookups in a thread.
        """
        self._lookup_began = began = self._loop.time()
        try:
            yield
        finally:
            self._lookup_began, took = None, self._loop.time() - began
            for entry in self._without_own_timeout():
                entry.deadline += took

    def _without_own_timeout(self) -> list[AsyncCall]:
        return [entry for entry in self._unsent if self._options.own_limit_s(entry.timeout) == _FOREVER]

    def _calls(self) -> tuple[AsyncCall, ...]:
        if self.connection is None:
            return tuple(self._unsent)
        return (*self.connection.pipeline.sent, *self.connection.pipeline.to_resend, *self._unsent)

    def _extend_deadlines(self, start: float) -> None:
        """Restart the calls' timeouts at `start`, if that makes their deadlines later."""
        for entry in self._calls():
            if entry.timeout is not None:
                entry.deadline = max(entry.deadline, start + entry.timeout)

    def _tries_until(self, entry: AsyncCall, outage: Outage) -> float:
        """Return the time at which the call stops retrying. It is set once, by the first outage that the call hits."""
        if not hasattr(entry, "tries_until"):
            options = self._options
            entry.tries_until = self._loop.time() + min(outage.wait_s(options), options.own_limit_s(entry.timeout))
        return entry.tries_until

    def _wait_for_connection(self, entry: AsyncCall) -> float:
        """Set and return the deadline of a call that is waiting for a connection."""
        options = self._options
        one_connect = min(self._reachability.connect_s(options), options.own_limit_s(entry.timeout))
        entry.deadline = max(self._tries_until(entry, self._reachability), self._loop.time() + one_connect)
        return entry.deadline

    def _give_up(self, entry: AsyncCall) -> None:
        """Fail a call that did not run."""
        entry.deadline = _FOREVER
        what = f"{entry.call.verb} {entry.call.subject}".strip()
        if self.connection is None:
            fail(entry, self._no_connection(entry))
        elif (answer := self.connection.pipeline.turned_away.get(entry)) is not None:
            fail(entry, refusal(entry.call, answer))
        else:
            fail(entry, DisconnectedError(f"{what}: not sent, {self._address} is not accepting more data", sent=False))

    def _no_connection(self, entry: AsyncCall) -> EchoMQError:
        what, cause = f"{entry.call.verb} {entry.call.subject}".strip(), self._last_error
        text = f"{what}: not sent, no connection to {self._address}{'' if cause is None else f' ({cause})'}"
        if self._lookup_began is not None:
            text += "; its address is still being looked up, so DNS may be slow"
        return self._reachability.not_sent(text, cause)

    def _forget_finished(self) -> None:
        self._unsent = deque(entry for entry in self._unsent if entry.waiter is None or not entry.waiter.done())

    def _fail_unsent(self, error: EchoMQError) -> None:
        unsent, self._unsent = self._unsent, deque()
        for entry in unsent:
            fail(entry, copy_of(error))

    # Methods that retry the calls that the server temporarily refused

    def on_turned_away(self, connection: AsyncConnection) -> None:
        """Fail the refused calls whose time is up. Resend the others after a pause, or on a new connection."""
        pipeline = connection.pipeline
        if self._pause is not None or pipeline.outage is None:
            return
        reason = pipeline.reason_to_leave()
        for entry in pipeline.turned_away:
            gets_one_connect = reason and not hasattr(entry, "tries_until")
            if self._tries_until(entry, pipeline.outage) <= self._loop.time() and not gets_one_connect:
                self._give_up(entry)
        pause = pipeline.outage.pause_s()
        resume_at = self._loop.time() + pause
        if reason:
            _log.info("disconnecting from %s, which replied: %s", self._address, reason)
            self._primary_only, self._connect_at = True, resume_at
            connection.drop(reason)
            return
        if all(entry.waiter is None or entry.waiter.done() for entry in pipeline.turned_away):
            pause = 0
        self._extend_deadlines(resume_at)
        self._pause = self._loop.call_later(pause, self._resume, connection)

    def _resume(self, connection: AsyncConnection) -> None:
        self._pause = None
        connection.pipeline.resume()
        self.flush()

    # Methods that connect and reconnect

    async def open(self) -> None:
        """Connect, or raise. Without `patience` it tries once."""
        options, reachability = self._options, self._reachability
        while (
            self.connection is None
            and not self._is_cluster
            and (error := await asyncio.shield(self.opening(once=True))) is not None
        ):
            if (
                options.patience is None
                or isinstance(error, PERMANENT_ERRORS)
                or reachability.may_be_wrong_address(options)
            ):
                raise error
            left = reachability.wait_s(options)
            await asyncio.sleep(min(left, reachability.pause_s()))  # back off
            if not left or self.closed:
                raise reachability.not_sent(f"not sent: {error}", error)

    def _needs_connection(self) -> bool:
        return not self.closed and (
            bool(self._channels) or any(entry.waiter is not None and not entry.waiter.done() for entry in self._unsent)
        )

    def opening(self, *, once: bool = False) -> asyncio.Task[EchoMQError | None]:
        """Return the task that connects (one attempt if `once`). Its result is the error that stopped it, if any."""
        if self._opening is None:
            self._opening = background_task(self._reopen(once=once), loop=self._loop)
            self._opening.add_done_callback(self._opened)
        return self._opening

    def _opened(self, task: asyncio.Task[EchoMQError | None]) -> None:
        self._opening = None
        if not task.cancelled():
            # Try again if a call arrived after the connecting task had found no calls waiting and stopped.
            self._reopen_if_needed()

    def _reopen_if_needed(self) -> None:
        if self.connection is None and self._needs_connection():
            self._opening = self.opening()

    async def _reopen(self, *, once: bool) -> EchoMQError | None:
        while once or self._needs_connection():
            if not once and (pause := self._connect_at - self._loop.time()) > 0:
                await asyncio.sleep(pause)  # back off
            began = time.monotonic()
            try:
                connection = await self._connect()
            except EchoMQError as error:
                self._connect_failed(error, began)
                if once:
                    return error
                _log.debug("connection attempt %d failed: %s", self._failures, error)
            except Exception as error:
                if once:
                    raise
                unexpected = UnexpectedConnectError(f"cannot connect to {self._address}: {error!r}")
                unexpected.__cause__ = error
                self._connect_failed(unexpected, began)
            else:
                if connection is not None:
                    self._use(connection)
                return None
        return self._last_error

    def _connect_failed(self, error: EchoMQError, began: float) -> None:
        self._failures += 1
        self._last_error = error
        self._reachability.record_failed_connect(error, began, self._options)
        if isinstance(error, PERMANENT_ERRORS) or self._reachability.may_be_wrong_address(self._options):
            self._fail_unsent(error)
        now = self._loop.time()
        for entry in self._unsent:
            if self._tries_until(entry, self._reachability) <= now:
                self._give_up(entry)
        self._forget_finished()
        if self._needs_connection():  # back off only if a connection is needed now; a later call connects at once
            self._connect_at = now + delay_ms(RECONNECT, self._failures) / 1_000

    async def _connect(self) -> AsyncConnection | None:
        """Return a new connection, or None if the server is a cluster and the calls were passed to its router."""
        if self._guard is None:
            # Start an async generator whose cleanup closes the socket. An event loop finalizes its async generators as
            # it shuts down, which is our last chance to close the socket.
            self._guard = self._until_loop_ends()
            await anext(self._guard)
        options = replace(self._options, connect_timeout=self._reachability.connect_s(self._options))
        primary_only = self._primary_only or self._reachability.had_primary
        target = await self._prepare()
        self._address = target.address
        self._reachability.record_target(target)
        connection = AsyncConnection(self, target)
        try:
            raise_if_cluster(target, options)
            steps = handshake(
                target, name=options.name, fence=options.fence, wire=options.wire, primary_only=primary_only
            )
            await connection.connect(steps, options)
        except ClusterFoundError:
            connection.drop("the server is a cluster node")
            await self._hand_over(target)
            return None
        except BaseException:
            connection.drop("the handshake failed")
            raise
        if connection.ended:
            raise ConnectError(f"cannot connect to {target.address}: {connection.ended}")
        return connection

    async def _hand_over(self, target: Target) -> None:
        # Imported lazily, because most deployments have a single server.
        from echomq.wire.cluster.first_connect import open_cluster
        from echomq.wire.cluster.slot_map import SubscriptionSource

        with self.looking_up():
            slots = await call_in_thread(self._loop, lambda: open_cluster(target, self._options, ask_once))
        self._source, self._is_cluster = SubscriptionSource(slots), True
        self._reachability.record_connect(replica=False)
        calls = [entry for entry in self._unsent if entry.call.command != "SUBSCRIBE"]
        self._unsent = deque(entry for entry in self._unsent if entry.call.command == "SUBSCRIBE")
        if not self.closed:
            self._found_cluster(self, slots, calls)

    async def _prepare(self) -> Target:
        if not may_block(self._source):
            return self._source.prepare()
        if self._preparing is None:
            self._preparing = call_in_thread(self._loop, partial(prepared, self._source))
            # Retrieve any exception, because nobody awaits the result if the connector is closed meanwhile.
            self._preparing.add_done_callback(ignore_outcome)
        try:
            with self.looking_up() if self._asks_for_address() else nullcontext():
                return await asyncio.shield(self._preparing)
        finally:
            if self._preparing.done():
                self._preparing = None

    def _asks_for_address(self) -> bool:
        """Return whether preparing the source only asks Sentinels or a cluster's nodes, and so starts no server."""
        return self._is_cluster or isinstance(self._source, FixedSource)

    async def _until_loop_ends(self) -> AsyncGenerator[None]:
        try:
            yield
        finally:
            self.fail_all("the connector's event loop has stopped")

    def _use(self, connection: AsyncConnection) -> None:
        self.connection = connection
        self._failures, self._last_error = 0, None
        self._reachability.record_connect(replica=connection.pipeline.replica)
        again = self._was_connected
        self._was_connected = True
        now = self._loop.time()
        for entry in self._unsent:
            entry.deadline = _FOREVER if entry.timeout is None else now + entry.timeout
        if again:
            for inbox in self._channels.inboxes():
                inbox.restored += 1
        for name in reversed(self._channels.names()):
            self._resubscribe(name)
        if not connection.pipeline.replica:
            self._connected(connection.target)
        self.flush()
        self._fail_overdue()

    def on_lost(self, connection: AsyncConnection) -> None:
        """Queue the calls that never ran for the next connection."""
        if connection is not self.connection:
            return
        self.connection = None
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        for entry in connection.pipeline.lost_with(connection.unanswered, self._unsent):
            fail(entry, lost(entry.call, connection.target.address, connection.ended))
        self._unsent.extendleft(reversed(connection.unsent))
        for entry in self._unsent:
            self._wait_for_connection(entry)
        if self._unsent:
            self._set_timer(min(entry.deadline for entry in self._unsent))
        self._reopen_if_needed()

    # Methods that manage pub/sub subscriptions

    def on_push(self, push: list[Reply]) -> None:
        self._channels.deliver(push)

    async def attach(self, inbox: MessageBuffer) -> None:
        """Subscribe to the buffer's channels and wait for the server to confirm."""
        if self._keepalive is None:
            self._keepalive = self._loop.call_later(self._options.call_timeout, self._keep_alive)
        try:
            await self._send_for_each("SUBSCRIBE", self._channels.add(inbox))
        except BaseException:
            await self.detach(inbox)
            raise

    async def _send_for_each(self, command: str, channels: tuple[bytes, ...]) -> None:
        """Send the command even if the caller is cancelled, because all subscribers share each subscription."""
        if not channels:
            return
        futures = [self.submit(raw(command, name), self._options.call_timeout) for name in channels]
        confirmed = asyncio.gather(*futures)
        confirmed.add_done_callback(ignore_outcome)
        try:
            await asyncio.wait([confirmed])
        except asyncio.CancelledError:
            self._unawaited.update(futures)
            if self.connection is None:  # the next connection subscribes to the channels that are needed by then
                confirmed.cancel()
            raise
        confirmed.result()

    def _keep_alive(self) -> None:
        """Ping an idle subscribed connection, because otherwise its failure would never be detected."""
        self._keepalive = None
        if self.closed or not self._channels:
            return
        timeout, connection = self._options.call_timeout, self.connection
        # On a cluster, ping a busy connection too: a node that has been removed still confirms subscriptions.
        if connection is not None and (self._is_cluster or (not self._calls() and connection.silent_s() > timeout / 2)):
            with suppress(OverloadedError):
                self.submit(connection.pipeline.keepalive, timeout).add_done_callback(ignore_outcome)
        self._keepalive = self._loop.call_later(timeout, self._keep_alive)

    async def detach(self, inbox: MessageBuffer) -> None:
        """Unsubscribe from those of the buffer's channels that no other subscriber needs."""
        gone = self._channels.remove(inbox)
        # The loop isn't running if Python is collecting a task that a closed or dropped loop has left behind.
        if self.connection is not None and not self.closed and self._loop.is_running():
            with suppress(EchoMQError):
                await self._send_for_each("UNSUBSCRIBE", gone)

    def _resubscribe(self, name: bytes) -> None:
        subscribe = raw("SUBSCRIBE", name)
        timeout = self._options.call_timeout
        future: asyncio.Future[Reply] = self._loop.create_future()

        def restored(done: asyncio.Future[Reply]) -> None:
            error = None if done.cancelled() else done.exception()
            if isinstance(error, ServerError):
                for inbox in self._channels.inboxes():
                    if name.decode() in inbox.channels:
                        inbox.end(error)

        future.add_done_callback(restored)
        deadline = self._loop.time() + timeout
        self._unsent.appendleft(PendingCall(subscribe, future, pack(subscribe), timeout, deadline))

    # Methods that close the connection

    async def finish(self) -> None:
        """Wait up to `timeout` for the outstanding calls that have a deadline."""
        connection = self.connection
        if connection is None:
            return
        outstanding = [
            entry.waiter
            for entry in (*connection.pipeline.held(), *self._calls())
            if entry.waiter is not None and entry.timeout is not None and not entry.waiter.done()
            if entry.waiter not in self._unawaited
        ]
        if outstanding:
            await asyncio.wait(outstanding, timeout=self._options.timeout)

    async def close(self) -> None:
        """Fail the remaining calls and close the socket."""
        self.closed = True
        connection = self.connection
        self.fail_all("the connector was closed")
        if connection is not None:
            await connection.gone
        if self._opening is not None:
            self._opening.cancel()
            await asyncio.wait([self._opening])
        if self._preparing is not None:
            if self._asks_for_address():
                self._preparing.cancel()  # its thread may hang in a DNS lookup
            await asyncio.wait([self._preparing])
        if self._guard is not None:
            await self._guard.aclose()

    def fail_all(self, reason: str) -> None:
        """Fail all calls, end all subscriptions and drop the connection, without awaiting anything."""
        self.closed = True
        if self._loop.is_closed():
            # A closed loop's futures and transports can no longer be used.
            return
        if self._keepalive is not None:
            self._keepalive.cancel()
        for inbox in self._channels.inboxes():
            inbox.end()
        if self.connection is not None:
            self.connection.drop(reason)
        self._fail_unsent(DisconnectedError(f"not sent: {reason}", sent=False))
        self._set_timer(_FOREVER)

    def drop_after_fork(self) -> None:
        """In a forked child, leave the connection to the parent."""
        fork.kept_from_finalizers.append(self)
        if self.connection is not None and self.connection.fd >= 0:
            fork.detach_socket(self.connection.fd)
