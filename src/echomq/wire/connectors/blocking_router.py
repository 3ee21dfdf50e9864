"""Routes a blocking connector's calls to the primaries that own their hash slots.

Each node has a separate connector, and therefore a separate lock, and a thread holds no lock while it waits to retry.
So a node that is down delays only the threads that need it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol, TypeAlias

from echomq.protocol.call import Call
from echomq.protocol.errors import DisconnectedError, EchoMQError, copy_of
from echomq.wire.cluster.node_state import NodeState, node_options
from echomq.wire.cluster.routing_rules import HOME_WAIT_S, RoutedCall, RoutingRules, did_not_run
from echomq.wire.cluster.slot_map import SlotMap, SubscriptionSource
from echomq.wire.connector_options import DEFAULT, ConnectorOptions, Timeout
from echomq.wire.connectors.blocking_connection import PENDING, AwaitedReply, BlockingCall
from echomq.wire.daemon_threads import start_thread
from echomq.wire.listed_queues import MAY_CREATE_QUEUE, ListedQueues
from echomq.wire.server_choice import FixedSource

_Routed: TypeAlias = RoutedCall[AwaitedReply]

_MAX_THREADS: Final = 16


class _NodeConnector(Protocol):
    def internal_send(self, entries: list[BlockingCall], timeout: Timeout) -> None: ...

    def internal_is_used_by_this_thread(self) -> bool: ...

    def close(self) -> None: ...


class BlockingRouter:
    """Routes calls in a cluster through one connector per node, which it creates with `connector_class`."""

    def __init__(
        self, slots: SlotMap, options: ConnectorOptions, connector_class: Callable[..., _NodeConnector]
    ) -> None:
        self.slots = slots
        self.subscription_source = SubscriptionSource(slots)
        self._options = options
        self._connector_class = connector_class
        self._rules = RoutingRules(slots, options)
        self._nodes: dict[NodeState, _NodeConnector] = {}
        self._listed = ListedQueues()
        self._threads: set[threading.Thread] = set()
        self._closed = False

    def send(self, entries: Sequence[BlockingCall], timeout: Timeout) -> None:
        """Store a result or an error for each of `entries`."""
        seconds = self._options.seconds(timeout)
        calls = [self._rules.routed(entry.call, entry.waiter, seconds) for entry in entries]
        creating = (e.call for e in calls if e.call.script and e.call.script.name in MAY_CREATE_QUEUE)
        if listings := list(filter(None, map(self._listed.entry_for, creating))):
            self._list_queues(listings)
        self._send_all(calls, timeout)

    def _send_all(self, calls: list[_Routed], timeout: Timeout) -> None:
        while calls:
            # Look up each hash slot's node only once, because another thread may change the slot map meanwhile.
            owners: dict[int, NodeState] = {}
            by_node: dict[NodeState, list[_Routed]] = {}
            for entry in calls:
                by_node.setdefault(owners.setdefault(entry.slot, self.slots.owners[entry.slot]), []).append(entry)
            pauses: dict[_Routed, float] = {}
            for node in sorted(by_node, key=NodeState.lasted_s):
                pauses |= self._try_once(node, by_node[node], timeout)
            if not pauses:
                return
            # First retry the calls whose hash slots need no pause. If they were sent after a call that the node refuses
            # again, they would be held back with it.
            slot_pauses = {entry.slot: pause for entry, pause in pauses.items()}
            calls = sorted((entry for entry in calls if entry in pauses), key=lambda entry: slot_pauses[entry.slot] > 0)
            time.sleep(min(pauses.values()))  # until the first call may be retried

    def _try_once(self, node: NodeState, calls: list[_Routed], timeout: Timeout) -> dict[_Routed, float]:
        """Send `calls` to `node`. Return the calls to retry, each with its delay."""
        failure = None
        try:
            self._connector_for(node).internal_send(list(calls), timeout)
        except EchoMQError as error:
            failure = error
        pauses: dict[_Routed, float] = {}
        for entry, reply in ((entry, entry.waiter) for entry in calls if entry.waiter is not None):
            if failure is not None and not reply.done():
                reply.value = copy_of(failure)
            if not isinstance(value := reply.value, EchoMQError):
                node.refusing = None
            elif did_not_run(value) and not self._closed:
                pause = self._rules.retry_in_s(entry, node, value)
                if pause is not None:
                    pauses[entry], reply.value = pause, PENDING
        return pauses

    def _connector_for(self, node: NodeState) -> _NodeConnector:
        connector = self._nodes.get(node)
        if connector is None:
            made = self._connector_class(FixedSource(node.target), node_options(self._options), reachability=node)
            connector = self._nodes.setdefault(node, made)
        if self._closed:
            raise DisconnectedError("not sent: the connector is closed", sent=False)
        return connector

    def _list_queues(self, listings: list[Call[bool]]) -> None:
        if not self.run_aside(partial(self._send_listings, listings)):
            self._listed.until.clear()

    def _send_listings(self, listings: list[Call[bool]]) -> None:
        calls = [self._rules.routed(call, AwaitedReply(), self._options.call_timeout) for call in listings]
        self._send_all(calls, DEFAULT)
        if any(entry.waiter and isinstance(entry.waiter.value, EchoMQError) for entry in calls):
            self._listed.until.clear()

    def run_aside(self, work: Callable[[], None]) -> bool:
        """Run housekeeping for the home node in a thread, and wait for it only briefly.

        Return False, without running it, if too many such threads are still running.
        """
        self._threads -= {thread for thread in list(self._threads) if not thread.is_alive()}
        if len(self._threads) >= _MAX_THREADS:
            return False
        if (thread := start_thread(work, "echomq-cluster", uses_connector=True)) is not None:
            self._threads.add(thread)
            thread.join(0 if self.slots.home.lasted_s() else HOME_WAIT_S)
        return True

    def is_used_by_this_thread(self) -> bool:
        """Return whether this thread is in the middle of a call to any node."""
        return any(connector.internal_is_used_by_this_thread() for connector in list(self._nodes.values()))

    def finish(self) -> None:
        """Wait up to `timeout` for housekeeping, unless the home node is down."""
        until = time.monotonic() + self._options.timeout
        for thread in list(self._threads):
            thread.join(0 if self.slots.home.lasted_s() else until - time.monotonic())

    def close(self) -> None:
        """Close the connections to all nodes."""
        self._closed = True
        for connector in list(self._nodes.values()):
            connector.close()
