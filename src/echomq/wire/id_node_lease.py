"""Leases an id node number from the server, so that processes rarely mint the same id (protocol §1).

There is one lease per process and server, shared by all connectors. Any of them may renew it, which takes at most one
command every 20 s. A process without a lease shares a node with others, which is safe: every send handles a taken id.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Iterable
from random import SystemRandom
from typing import Final
from uuid import uuid4
from weakref import WeakSet

from echomq.helpers.forks import on_fork
from echomq.identity.minter import minter
from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.errors import EchoMQError
from echomq.protocol.keys import NODE_PREFIX
from echomq.protocol.replies import as_flag, as_list
from echomq.protocol.scripts import script
from echomq.wire.resp import raw
from echomq.wire.url import Target

_log: Final = logging.getLogger("echomq")

LEASE_MS: Final = 60_000
_BEAT_S: Final = LEASE_MS / 3_000
_RETRY_S: Final = 2.0
_NODES: Final = 1024
_RANDOM_TRIES: Final = 3

_RENEW: Final = script("node_renew")
_random: Final = SystemRandom()


def _acquire(node: int, value: str) -> Call[bool]:
    return Call(
        "lease",
        (f"{NODE_PREFIX}{node}",),
        (value, "NX", "PX", LEASE_MS),
        _was_acquired,
        command="SET",
        subject=f"node {node}",
    )


def _was_acquired(reply: Reply) -> bool:
    return reply is not None


def _renew(node: int, value: str, lease_ms: int) -> Call[bool]:
    return Call("renew", (f"{NODE_PREFIX}{node}",), (value, lease_ms), as_flag, script=_RENEW, subject=f"node {node}")


class NodeLease:
    """This process's lease of a node number on one server. The last connector that uses the lease releases it."""

    def __init__(self, address: str, *, beat_s: float = _BEAT_S) -> None:
        self._address = address
        self._beat_s = beat_s
        self._value = f"{uuid4().hex}:{os.getpid()}"
        self._lock = threading.RLock()  # a signal handler may send while this thread holds it
        self._busy = False
        self.due = 0.0
        """When `keep` next needs to run, in monotonic seconds."""
        self._until = 0.0
        self.has_failed = False
        """Whether the last `keep` met an error, in which case the next one is due sooner."""
        self._all_leased = False
        self.node: int | None = None
        """The leased node, or None while the minter uses a random one."""
        self.users: WeakSet[object] = WeakSet()

    def wait_s(self) -> float:
        """Return the seconds until `keep` next needs to run."""
        return max(0.0, self.due - time.monotonic())

    def keep(self) -> Plan[None]:
        """Acquire, renew or replace the leased node number, if that is due.

        Server and connection errors are logged, never raised.
        """
        with self._lock:
            if self._busy or time.monotonic() < self.due:
                return
            self._busy, self.has_failed = True, False
        try:
            began = time.monotonic()
            if self.node is None or not (yield _renew(self.node, self._value, LEASE_MS)):
                yield from self._find_free_node(began)
            else:
                self._until = began + LEASE_MS / 1_000
        except EchoMQError as error:
            self.has_failed = True
            if self.node is not None and time.monotonic() >= self._until:
                # Renewing has failed and the lease has expired, so another process may hold this node number by now.
                # Switch to a random one.
                self.node = None
                minter.node = _random.randrange(_NODES)
            _log.debug(
                "%s: could not acquire or renew the node number that this process uses in job ids: %s",
                self._address,
                error,
            )
        finally:
            self.due = time.monotonic() + (_RETRY_S if self.has_failed else self._beat_s)
            self._busy = False

    def _find_free_node(self, began: float) -> Plan[None]:
        """Try a few nodes, and then read all leases to find a free one.

        A process that has found no free node in this way tries only a few nodes from then on. Otherwise every surplus
        process of a large fleet would read all leases at every beat.
        """
        self.node = None
        guesses = (minter.node, *_random.sample(range(_NODES), _RANDOM_TRIES))
        if (yield from self._lease_one_of(guesses, began)) or self._all_leased:
            return
        holders = as_list((yield raw("MGET", *(f"{NODE_PREFIX}{node}" for node in range(_NODES)))))
        free = [node for node, holder in enumerate(holders) if holder is None]
        _random.shuffle(free)
        self._all_leased = not (yield from self._lease_one_of(free[:_RANDOM_TRIES], began))

    def _lease_one_of(self, nodes: Iterable[int], began: float) -> Plan[bool]:
        for node in nodes:
            if (yield _acquire(node, self._value)):
                self.node = minter.node = node
                self._until, self._all_leased = began + LEASE_MS / 1_000, False
                return True
        return False

    def give_back(self) -> Plan[None]:
        """Release the lease on the node number immediately, if this process still holds it."""
        node, self.node = self.node, None
        if node is not None:
            try:
                yield _renew(node, self._value, 0)
            except EchoMQError as error:
                _log.debug(
                    "%s: could not release the node number that this process uses in job ids; its lease will expire: "
                    "%s",
                    self._address,
                    error,
                )


_leases: dict[tuple[str, int], NodeLease] = {}
_registry_lock = threading.RLock()


def join(target: Target, user: object) -> NodeLease:
    """Register `user` with the process's lease on `target`, and return the lease.

    The user stays registered until it calls `leave` or is garbage collected.
    """
    with _registry_lock:
        key = (target.name, target.database)
        lease = _leases.get(key)
        if lease is None:
            lease = _leases[key] = NodeLease(target.name)
        lease.users.add(user)
        return lease


def leave(lease: NodeLease, user: object) -> bool:
    """Unregister a connector that shares the lease. Return True if it was the last, and so must run `give_back`."""
    with _registry_lock:
        lease.users.discard(user)
        if lease.users:
            return False
        for key in [key for key, value in _leases.items() if value is lease]:
            del _leases[key]
        return True


def _after_fork_in_child(_: object) -> None:
    # The parent keeps its leases; a child's connectors take their own when they reopen.
    global _registry_lock
    _registry_lock = threading.RLock()
    _leases.clear()


on_fork(NodeLease, _after_fork_in_child)
