"""Routes an async connector's calls to the primaries that own their hash slots.

The calls for a slot stay in order: they keep going to the same node while any of them is unanswered there. Calls that
did not run are held here until their retry, and the slot's later calls queue behind them. Other slots are not affected.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from echomq.helpers.text import counted
from echomq.protocol.call import Call
from echomq.protocol.errors import DisconnectedError, EchoMQError, OverloadedError
from echomq.wire.cluster.node_state import NodeState, node_options
from echomq.wire.cluster.routing_rules import HOME_WAIT_S, RoutedCall, RoutingRules
from echomq.wire.cluster.slot_map import SlotMap
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.connectors.async_connection import AsyncCall, AsyncConnection, fail
from echomq.wire.connectors.async_reconnect import Reconnector
from echomq.wire.handshake import PERMANENT_ERRORS
from echomq.wire.listed_queues import MAY_CREATE_QUEUE, ListedQueues
from echomq.wire.server_choice import FixedSource
from echomq.wire.subscriptions import MessageBuffer

T = TypeVar("T")

_Routed: TypeAlias = "RoutedCall[asyncio.Future[Any]]"
_Returned: TypeAlias = "dict[AsyncCall, EchoMQError]"

_PAUSE_PER_CALL_S: Final = 40e-6
"""Extra retry delay per held call, so that retrying thousands of calls does not starve other queues on the loop."""


class _NodeReconnector(Reconnector):
    """The connection to one node. Instead of retrying the calls that did not run, it passes them to `hand_back`."""

    def __init__(
        self, node: NodeState, options: ConnectorOptions, hand_back: Callable[[NodeState, _Returned], None]
    ) -> None:
        super().__init__(FixedSource(node.target), node_options(options), _ignore, node, _ignore)
        self.node = node
        self._hand_back = hand_back

    def add(self, entry: _Routed) -> None:
        if self.closed:
            fail(entry, DisconnectedError("not sent: the connector's event loop has stopped", sent=False))
            return
        if not self._scheduled:
            self._scheduled, self._now = True, self._loop.time()
            self._loop.call_soon(self._flush_scheduled)
        self._unsent.append(entry)
        if self.connection is None:
            self._wait_for_connection(entry)
        elif entry.timeout is not None:
            entry.deadline = self._now + entry.timeout
        if entry.deadline < self._timer_at:
            self._set_timer(entry.deadline)

    def count(self) -> int:
        return len(self._unsent) + (0 if self.connection is None else len(self.connection.pipeline.sent))

    def routed_calls(self) -> list[_Routed]:
        awaiting_replicas = () if self.connection is None else self.connection.pipeline.held()
        return [entry for entry in (*awaiting_replicas, *self._calls()) if isinstance(entry, RoutedCall)]

    def on_turned_away(self, connection: AsyncConnection) -> None:
        refusals = connection.pipeline.take_back(self._calls())
        self._unsent.clear()
        self._hand_back(self.node, refusals)

    def _wait_for_connection(self, entry: AsyncCall) -> float:
        # While a call waits for a connection to a cluster's node, only a timeout that its caller set limits the wait.
        # Each attempt to connect already has a separate timeout.
        entry.deadline = self._loop.time() + self._options.own_limit_s(entry.timeout)
        return entry.deadline

    def _connect_failed(self, error: EchoMQError, began: float) -> None:
        self._last_error = error
        self.node.record_failed_connect(error, began, self._options)
        if isinstance(error, PERMANENT_ERRORS):
            self._fail_unsent(error)
        unsent, self._unsent = self._unsent, deque()
        self._hand_back(self.node, {entry: self._no_connection(entry) for entry in unsent})


class AsyncRouter:
    """Routes calls in a cluster. It replaces the connector's `Reconnector`, which then handles only subscriptions."""

    def __init__(self, slots: SlotMap, options: ConnectorOptions, subscriber: Reconnector) -> None:
        self._slots = slots
        self._options = options
        self._subscriber = subscriber
        self._rules = RoutingRules(slots, options)
        self._loop = asyncio.get_running_loop()
        self._nodes: dict[NodeState, _NodeReconnector] = {}
        self._last_used: dict[int, _NodeReconnector] = {}
        self._held: dict[int, deque[_Routed]] = {}
        self._retries: dict[int, asyncio.TimerHandle] = {}
        self._listed = ListedQueues()

    # Methods that queue and send calls

    def submit(
        self,
        call: Call[T],
        timeout: float | None,
        *,
        ordered: bool = True,
        into: asyncio.Future[T] | None = None,
        scheduled: bool = True,  # noqa: ARG002  (as in `Reconnector`; here a flush is always scheduled)
    ) -> asyncio.Future[T]:
        """Queue `call` for its node and return its future.

        `max_pending` limits the node's pending calls plus the calls held for this slot.
        """
        future: asyncio.Future[T] = self._loop.create_future() if into is None else into
        entry = self._rules.routed(call, future, timeout, ordered=ordered)
        connection, held = self._connection_for(entry.slot), self._held.get(entry.slot)
        if (waiting := connection.count() + len(held or ())) >= self._options.max_pending:
            raise OverloadedError(
                f"{call.verb} {call.subject}: too many calls are waiting for {connection.node.target.address} "
                f"({counted(waiting, 'call')}, and max_pending is {self._options.max_pending}); the call was not sent"
            )
        self._enter(entry)
        return future

    def adopt(self, entries: Iterable[AsyncCall]) -> None:
        """Take over the calls that were made before the server was known to be a cluster."""
        for entry in entries:
            self._enter(self._rules.routed(entry.call, entry.waiter, entry.timeout, ordered=entry.ordered))

    def _enter(self, entry: _Routed) -> None:
        script = entry.call.script
        if script and script.name in MAY_CREATE_QUEUE and (listing := self._listed.entry_for(entry.call)):
            self._index_queue_first(listing, entry.slot)
        if (held := self._held.get(entry.slot)) is not None:
            held.append(entry)
        else:
            self._send(entry)

    def _index_queue_first(self, listing: Call[bool], slot: int) -> None:
        """Add a queue to the server's index of queues, and hold back the calls for its hash slot until that is done.

        Otherwise the event loop could end right after a job is sent, before its queue is in the index.
        """
        listed: asyncio.Future[bool] = self._loop.create_future()
        listed.add_done_callback(partial(self._on_listed, slot))
        self._enter(self._rules.routed(listing, listed, self._options.call_timeout, ordered=False))
        if slot not in self._held and not self._slots.home.lasted_s():
            self._held[slot] = deque()
            self._retries[slot] = self._loop.call_later(HOME_WAIT_S, self._retry, slot)

    def _on_listed(self, slot: int, listed: asyncio.Future[bool]) -> None:
        if listed.exception() is not None:
            self._listed.until.clear()
        if slot in self._held:
            self._retry(slot)

    def _send(self, entry: _Routed) -> None:
        connection = self._connection_for(entry.slot)
        connection.add(entry)
        if connection.node.refusing and entry.waiter is not None:
            entry.waiter.add_done_callback(partial(_end_outage, connection.node))

    def _connection_for(self, slot: int) -> _NodeReconnector:
        node, last = self._slots.owners[slot], self._last_used.get(slot)
        if last is not None and (last.node is node or any(entry.slot == slot for entry in last.routed_calls())):
            return last
        if node not in self._nodes:
            self._nodes[node] = _NodeReconnector(node, self._options, self._hold)
        self._last_used[slot] = self._nodes[node]
        return self._nodes[node]

    # Methods that hold and retry the calls that did not run

    def _hold(self, node: NodeState, returned: _Returned) -> None:
        pauses: dict[int, float] = {}
        for entry, error in reversed(returned.items()):
            if not isinstance(entry, RoutedCall) or entry.waiter is None or entry.waiter.done():
                continue
            if (pause := self._rules.retry_in_s(entry, node, error)) is None:
                entry.waiter.set_exception(error)
            else:
                self._held.setdefault(entry.slot, deque()).appendleft(entry)
                pauses[entry.slot] = pause
        for slot, pause in pauses.items():
            if slot not in self._retries:
                seconds = pause and pause + len(returned) * _PAUSE_PER_CALL_S
                self._retries[slot] = self._loop.call_later(seconds, self._retry, slot)

    def _retry(self, slot: int) -> None:
        self._retries.pop(slot).cancel()
        for entry in self._held.pop(slot):
            self._send(entry)

    # The rest of the `Reconnector` interface that the connector uses

    def _all(self) -> tuple[Reconnector, ...]:
        return (*self._nodes.values(), self._subscriber)

    @property
    def connection(self) -> AsyncConnection | None:
        """Any open connection."""
        return next((reconnector.connection for reconnector in self._all() if reconnector.connection is not None), None)

    @property
    def is_blocked(self) -> bool:
        """Whether a call to the home node would have to wait behind a command that has no timeout."""
        home = self._nodes.get(self._slots.home)
        return home is not None and home.is_blocked

    @property
    def waits_for_replicas(self) -> bool:
        return any(reconnector.waits_for_replicas for reconnector in self._nodes.values())

    def flush(self) -> None:
        for reconnector in tuple(self._nodes.values()):
            reconnector.flush()

    def cancel_blocking_call(self, future: object) -> None:
        for reconnector in self._all():
            reconnector.cancel_blocking_call(future)

    async def open(self) -> None:
        """Do nothing, because each node's connection is opened by the first call to that node."""

    async def attach(self, inbox: MessageBuffer) -> None:
        await self._subscriber.attach(inbox)

    async def detach(self, inbox: MessageBuffer) -> None:
        await self._subscriber.detach(inbox)

    async def finish(self) -> None:
        """Wait up to `timeout` for the outstanding calls that have a deadline, unless their node is down."""
        self.flush()  # restarts any connect that was cancelled by the event loop's shutdown
        outstanding = [
            entry.waiter
            for calls in (*self._held.values(), *(node.routed_calls() for node in self._nodes.values()))
            for entry in calls
            if entry.waiter is not None and entry.timeout is not None and not self._slots.owners[entry.slot].lasted_s()
        ]
        if outstanding:
            await asyncio.wait(outstanding, timeout=self._options.timeout)

    async def close(self) -> None:
        sockets = [reconnector.connection.gone for reconnector in self._all() if reconnector.connection is not None]
        self.fail_all("the connector was closed")
        await asyncio.gather(*sockets, *(reconnector.close() for reconnector in self._all()))

    def fail_all(self, reason: str) -> None:
        for reconnector in self._all():
            reconnector.fail_all(reason)
        while self._held and not self._loop.is_closed():
            slot, held = self._held.popitem()
            self._retries.pop(slot).cancel()
            for entry in held:
                fail(entry, DisconnectedError(f"not sent: {reason}", sent=False))

    def drop_after_fork(self) -> None:
        for reconnector in self._all():
            reconnector.drop_after_fork()


def _end_outage(node: NodeState, answered: asyncio.Future[Any]) -> None:
    if not answered.cancelled() and answered.exception() is None:
        node.refusing = None


def _ignore(*_: object) -> None:
    pass
